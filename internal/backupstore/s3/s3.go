// Package s3 implements backupstore.Store for S3 and compatible services. It is a package of its
// own so that only programs that need the client library link it.
//
// The client contacts only the configured endpoint and, if one is configured, the metadata service.
// It uses no proxy, and does not look for credentials.
package s3

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"ferryman/internal/backupstore"
)

const (
	// stallTimeout is how long a connection may make no progress.
	stallTimeout = time.Minute
	attempts     = 5
)

// Config locates a repository. Endpoint, Region and Bucket are required, and either both keys or
// MetadataService.
type Config struct {
	Endpoint string // http:// or https:// and a host, optionally with a port
	Region   string
	Bucket   string
	Prefix   string
	// VirtualHost puts the bucket into the host name instead of the path.
	VirtualHost bool
	// CAFile replaces the system's certificate authorities.
	CAFile string

	AccessKeyID     string
	SecretAccessKey string
	// MetadataService is the URL from which the credentials of the host's role are fetched.
	MetadataService string
}

// Store is a folder in a bucket.
type Store struct {
	client    *minio.Client
	transport *http.Transport
	bucket    string
	prefix    string // empty, or ends in a slash
}

// New returns a store without contacting the service. The caller must close it.
func New(cfg Config) (*Store, error) {
	endpoint, err := url.Parse(cfg.Endpoint)
	switch {
	case err != nil || endpoint.Scheme != "http" && endpoint.Scheme != "https" || endpoint.Host == "" ||
		endpoint.User != nil || strings.Trim(endpoint.Path, "/") != "":
		return nil, errors.New("the S3 endpoint must have the form https://HOST or https://HOST:PORT")
	case cfg.Region == "" || cfg.Bucket == "":
		return nil, errors.New("the S3 region and bucket must be set")
	case cfg.MetadataService == "" && (cfg.AccessKeyID == "" || cfg.SecretAccessKey == ""):
		return nil, errors.New("the S3 access key ID and secret access key must be set")
	}
	s := &Store{bucket: cfg.Bucket, prefix: strings.TrimLeft(path.Clean("/"+cfg.Prefix)+"/", "/")}
	if s.transport, err = newTransport(cfg.CAFile); err != nil {
		return nil, err
	}
	lookup := minio.BucketLookupPath
	if cfg.VirtualHost {
		lookup = minio.BucketLookupDNS
	}
	keys := credentials.NewStaticV4(cfg.AccessKeyID, cfg.SecretAccessKey, "")
	if cfg.MetadataService != "" {
		keys = roleCredentials(cfg.MetadataService)
	}
	s.client, err = minio.New(endpoint.Host, &minio.Options{
		Creds: keys, Secure: endpoint.Scheme == "https", Region: cfg.Region, BucketLookup: lookup,
		Transport: s.transport, MaxRetries: attempts,
	})
	if err != nil {
		return nil, fmt.Errorf("invalid S3 endpoint: %w", err)
	}
	s.client.SetS3EnableDualstack(false) // would replace Amazon's host names
	return s, nil
}

func newTransport(caFile string) (*http.Transport, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if caFile != "" {
		pem, err := os.ReadFile(caFile)
		if err != nil {
			return nil, fmt.Errorf("cannot read the CA of the S3 endpoint: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s contains no PEM certificate", caFile)
		}
	}
	dialer := net.Dialer{Timeout: 10 * time.Second}
	return &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dialer.DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return stallConn{conn}, nil
		},
		TLSClientConfig: config, DisableCompression: true, IdleConnTimeout: stallTimeout / 2,
	}, nil
}

// stallConn fails when neither direction has made progress for stallTimeout. A deadline for a whole
// request would depend on the size of the object.
type stallConn struct{ net.Conn }

func (c stallConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout)) // fails only if Read does too
	return c.Conn.Read(p)
}

func (c stallConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(stallTimeout))
	return c.Conn.Write(p)
}

// Close closes idle connections.
func (s *Store) Close() { s.transport.CloseIdleConnections() }

// String returns the location as an s3:// URL.
func (s *Store) String() string { return strings.TrimSuffix("s3://"+s.bucket+"/"+s.prefix, "/") }

// Create implements backupstore.Store.
func (s *Store) Create(ctx context.Context, name string, content []byte) error {
	// Some services ignore or reject the condition below, so look first.
	body, err := s.Get(ctx, name)
	if err == nil {
		body.Close()
		return fmt.Errorf("%s: %w", name, fs.ErrExist)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var ifAbsent minio.PutObjectOptions
	ifAbsent.SetMatchETagExcept("*")
	if err = s.putIf(ctx, name, content, ifAbsent); minio.ToErrorResponse(err).StatusCode == http.StatusPreconditionFailed {
		return fmt.Errorf("%s: %w", name, fs.ErrExist)
	}
	return s.explain(err)
}

// Renew implements backupstore.Store by writing the object again. On a service that has no
// conditional writes, that can undo a Put that falls between the two requests.
func (s *Store) Renew(ctx context.Context, name string) error {
	body, object, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, s.prefix+name, minio.GetObjectOptions{})
	if err == nil {
		defer body.Close()
		var content []byte
		if content, err = io.ReadAll(body); err == nil {
			var ifUnchanged minio.PutObjectOptions
			ifUnchanged.SetMatchETag(object.ETag)
			err = s.putIf(ctx, name, content, ifUnchanged)
		}
	}
	if response := minio.ToErrorResponse(err); response.Code == minio.NoSuchKey ||
		response.StatusCode == http.StatusPreconditionFailed { // the concurrent Put has renewed it
		return nil
	}
	return s.explain(err)
}

// putIf stores a small object under a condition, or without it if the service rejects conditions.
func (s *Store) putIf(ctx context.Context, name string, content []byte, condition minio.PutObjectOptions) error {
	put := func(options minio.PutObjectOptions) error {
		options.SendContentMd5 = true
		_, err := s.client.PutObject(ctx, s.bucket, s.prefix+name, bytes.NewReader(content),
			int64(len(content)), options)
		return err
	}
	err := put(condition)
	if minio.ToErrorResponse(err).StatusCode == http.StatusNotImplemented {
		return put(minio.PutObjectOptions{})
	}
	return err
}

// Get implements backupstore.Store.
func (s *Store) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, s.prefix+name, minio.GetObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return body, s.explain(err)
}

// List implements backupstore.Store.
func (s *Store) List(ctx context.Context, folder string) ([]backupstore.Object, error) {
	var objects []backupstore.Object
	options := minio.ListObjectsOptions{Prefix: s.prefix + folder + "/", Recursive: true}
	for o := range s.client.ListObjectsIter(ctx, s.bucket, options) {
		if o.Err != nil {
			return nil, s.explain(o.Err)
		}
		if !strings.HasSuffix(o.Key, "/") { // some services list folders too
			name := strings.TrimPrefix(o.Key, s.prefix)
			objects = append(objects, backupstore.Object{Name: name, Size: o.Size})
		}
	}
	return objects, ctx.Err() // a canceled listing ends without an error
}

// Remove implements backupstore.Store.
func (s *Store) Remove(ctx context.Context, name string) error {
	err := s.client.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil
	}
	return s.explain(err)
}

// AbortUploads implements backupstore.Store. It handles up to 1,000 uploads per call.
func (s *Store) AbortUploads(ctx context.Context, folder string, abandoned func(string) bool) error {
	core, prefix := minio.Core{Client: s.client}, s.prefix+folder+"/"
	list, err := core.ListMultipartUploads(ctx, s.bucket, prefix, "", "", "", 1000)
	if err != nil {
		return s.explain(err)
	}
	for _, upload := range list.Uploads {
		if !strings.HasPrefix(upload.Key, prefix) || !abandoned(path.Dir(upload.Key[len(s.prefix):])) {
			continue
		}
		err := core.AbortMultipartUpload(ctx, s.bucket, upload.Key, upload.UploadID)
		if err != nil && minio.ToErrorResponse(err).Code != minio.NoSuchUpload {
			return s.explain(err)
		}
	}
	return nil
}

// explain adds the remedy to the errors that a wrong setting causes.
func (s *Store) explain(err error) error {
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return fmt.Errorf("%w; check the endpoint's host name and the CA file", err)
	}
	switch code := minio.ToErrorResponse(err).Code; code {
	case "InvalidAccessKeyId", "SignatureDoesNotMatch":
		return fmt.Errorf("the S3 service rejected the keys (%s); check the access key ID and the secret "+
			"access key", code)
	case "AccessDenied":
		return fmt.Errorf("the S3 service denied access (%s); allow the key or role to list the bucket "+
			"and to read, write and delete objects in %s", code, s)
	case "NoSuchBucket":
		return fmt.Errorf("bucket %s does not exist; create it first", s.bucket)
	}
	return err
}

var _ backupstore.Store = (*Store)(nil)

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
