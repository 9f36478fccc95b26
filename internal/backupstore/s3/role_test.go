package s3

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// metadataService starts a mock of IMDSv2 that issues new credentials for each request. An empty
// role stands for an instance without a profile.
func metadataService(t *testing.T, role string, lifetime time.Duration) string {
	const roles, session = "/latest/meta-data/iam/security-credentials/", "session"
	var issued atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPut && r.URL.Path == "/latest/api/token":
			fmt.Fprint(w, session)
		case r.Header.Get("X-aws-ec2-metadata-token") != session:
			w.WriteHeader(http.StatusUnauthorized)
		case role != "" && r.URL.Path == roles:
			fmt.Fprint(w, role)
		case role != "" && r.URL.Path == roles+role:
			fmt.Fprintf(w, `{"Code": "Success", "AccessKeyId": "key%d", "SecretAccessKey": "secret",
				"Token": "token%[1]d", "Expiration": %q}`, issued.Add(1), time.Now().Add(lifetime).Format(time.RFC3339))
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// openWithRole returns a store whose objects contain the credentials with which they were read.
func openWithRole(t *testing.T, metadata string) *Store {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, credential, _ := strings.Cut(r.Header.Get("Authorization"), "Credential=")
		key, _, _ := strings.Cut(credential, "/")
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		fmt.Fprint(w, key, " ", r.Header.Get("X-Amz-Security-Token"))
	}))
	t.Cleanup(server.Close)
	s, err := New(Config{Endpoint: server.URL, Region: "us-east-1", Bucket: "backups", MetadataService: metadata})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func TestRoleCredentialsAreRenewedWhenTheyExpire(t *testing.T) {
	for lifetime, second := range map[time.Duration]string{time.Hour: "key1 token1", -time.Hour: "key2 token2"} {
		s := openWithRole(t, metadataService(t, "backups", lifetime))
		for _, want := range []string{"key1 token1", second} {
			body, err := s.Get(t.Context(), "object")
			if err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(body)
			body.Close()
			if string(got) != want || err != nil {
				t.Errorf("lifetime %s: the request had %q (%v), want %q", lifetime, got, err, want)
			}
		}
	}
}

func TestMissingRoleIsNotAMissingObject(t *testing.T) {
	_, err := openWithRole(t, metadataService(t, "", 0)).Get(t.Context(), "object")
	if err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "attach an instance profile") {
		t.Errorf("got %v, want an error that names the remedy", err)
	}
}
