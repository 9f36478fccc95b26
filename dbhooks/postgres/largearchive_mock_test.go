//go:build bench

package postgres_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"io/fs"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"ferryman/dbhooks"
	"ferryman/internal/host/atomicfile"
	"ferryman/model"
)

// slowBucket serves a directory as an S3 bucket on the loopback interface, with pages of 1,000
// names. It checks no signatures.
type slowBucket struct {
	root string
	// invented returns the synthetic entries that a folder lists besides its files. Folder names
	// end in a slash.
	invented func(folder string) []string

	delay    atomic.Int64 // the minimum duration of a request
	requests atomic.Int64
	trees    sync.Map // the result of each recursive listing, so that later pages are quick
}

type listedObject struct {
	key  string
	size int64
}

// serve returns r with the bucket as its location, and adds the secrets for it.
func (b *slowBucket) serve(t *testing.T, r dbhooks.Repository) dbhooks.Repository {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	succeed(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		// Old versions of pgBackRest look for the address among the names.
		DNSNames: []string{"127.0.0.1"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	template.Subject.CommonName = "127.0.0.1"
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	succeed(t, err)
	s := httptest.NewUnstartedServer(b)
	s.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	s.StartTLS()
	t.Cleanup(s.Close)
	for name, content := range map[string][]byte{
		dbhooks.AccessKeyIDFile: []byte("id"), dbhooks.SecretKeyFile: []byte("secret"),
		dbhooks.CAFile: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
	} {
		succeed(t, os.WriteFile(filepath.Join(r.SecretsDir, name), content, 0o600))
	}
	r.Path, r.S3 = "", &model.S3Repository{Endpoint: s.URL, Region: "us-east-1", Bucket: "bucket", PathStyle: true}
	return r
}

func (b *slowBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.requests.Add(1)
	due := time.Now().Add(time.Duration(b.delay.Load()))
	if query := r.URL.Query(); query.Has("list-type") {
		page := b.page(query.Get("prefix"), query.Get("delimiter") == "", query.Get("continuation-token"))
		time.Sleep(time.Until(due))
		_, _ = io.WriteString(w, page)
		return
	}
	time.Sleep(time.Until(due))
	file := filepath.Join(b.root, path.Clean("/"+strings.TrimPrefix(r.URL.Path, "/bucket")))
	switch info, err := os.Stat(file); {
	case r.Method == http.MethodPut:
		content, err := io.ReadAll(r.Body)
		if err != nil || os.MkdirAll(filepath.Dir(file), 0o700) != nil || atomicfile.Write(file, content, 0o600) != nil {
			w.WriteHeader(http.StatusInternalServerError)
		}
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.WriteHeader(http.StatusNotImplemented)
	case err != nil || info.IsDir():
		w.WriteHeader(http.StatusNotFound)
	default:
		http.ServeFile(w, r, file)
	}
}

// page returns the objects and folders with a prefix that follow the name after.
func (b *slowBucket) page(prefix string, recursive bool, after string) string {
	const pageSize = 1000
	var text strings.Builder
	text.WriteString("<ListBucketResult>")
	listed := 0
	for _, o := range b.objects(prefix[:strings.LastIndex(prefix, "/")+1], recursive) {
		switch {
		case !strings.HasPrefix(o.key, prefix) || o.key <= after:
			continue
		case listed == pageSize:
			return text.String() + "<IsTruncated>true</IsTruncated><NextContinuationToken>" + after +
				"</NextContinuationToken></ListBucketResult>"
		case strings.HasSuffix(o.key, "/"):
			fmt.Fprintf(&text, "<CommonPrefixes><Prefix>%s</Prefix></CommonPrefixes>", o.key)
		default:
			fmt.Fprintf(&text, "<Contents><Key>%s</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>"+
				"<Size>%d</Size></Contents>", o.key, o.size)
		}
		listed, after = listed+1, o.key
	}
	return text.String() + "<IsTruncated>false</IsTruncated></ListBucketResult>"
}

func (b *slowBucket) objects(folder string, recursive bool) (all []listedObject) {
	if known, ok := b.trees.Load(folder); ok && recursive {
		return known.([]listedObject)
	}
	top := filepath.Join(b.root, folder)
	_ = filepath.WalkDir(top, func(file string, entry fs.DirEntry, err error) error {
		key, _ := filepath.Rel(b.root, file)
		switch {
		case err != nil || file == top: // a folder that does not exist is empty
		case !entry.IsDir():
			if info, err := entry.Info(); err == nil {
				all = append(all, listedObject{key, info.Size()})
			}
		case !recursive:
			all = append(all, listedObject{key: key + "/"})
			return fs.SkipDir
		}
		return nil
	})
	if b.invented != nil {
		for _, name := range b.invented(folder) {
			all = append(all, listedObject{folder + name, 1 << 20})
		}
	}
	slices.SortFunc(all, func(x, y listedObject) int { return strings.Compare(x.key, y.key) })
	if recursive {
		b.trees.Store(folder, all)
	}
	return all
}
