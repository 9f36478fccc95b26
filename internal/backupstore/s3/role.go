package s3

import (
	"fmt"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// EC2MetadataService is the Config.MetadataService of an EC2 instance.
const EC2MetadataService = credentials.DefaultIAMRoleEndpoint

// roleCredentials returns the credentials of the host's role, which are renewed before they expire.
func roleCredentials(metadataService string) *credentials.Credentials {
	return credentials.New(role{&credentials.IAM{Endpoint: metadataService}})
}

// role explains the errors of the metadata service, which are often only an HTTP status.
type role struct{ *credentials.IAM }

func (r role) RetrieveWithCredContext(c *credentials.CredContext) (credentials.Value, error) {
	value, err := r.IAM.RetrieveWithCredContext(c)
	if err != nil {
		err = fmt.Errorf("cannot get the credentials of this host's role from the instance metadata service: "+
			"%w; attach an instance profile, or remove s3.instanceRole and use key files", err)
	}
	return value, err
}
