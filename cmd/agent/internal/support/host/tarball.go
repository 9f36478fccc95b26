package host

import (
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"ferryman/model"
)

// DescribeTarball reads a tarball once, so that both digests are of the same bytes.
func DescribeTarball(name string) (archive model.Archive, md5Sum string, err error) {
	path, err := filepath.Abs(name)
	if err != nil {
		return archive, "", err
	}
	file, err := os.Open(path)
	if err != nil {
		return archive, "", err
	}
	defer file.Close()
	weak := md5.New()
	archive, err = describe(io.TeeReader(file, weak), (&url.URL{Scheme: "file", Path: path}).String())
	return archive, hex.EncodeToString(weak.Sum(nil)), err
}

// CheckReadableByAgents refuses a tarball in a home directory, which the agents' unit hides.
func CheckReadableByAgents(archive model.Archive) error {
	for _, home := range []string{"/root/", "/home/"} {
		if strings.HasPrefix(archive.URL, "file://"+home) {
			return fmt.Errorf("%w: the agents cannot read files in %s; move the tarball to a directory such as /srv on "+
				"every host, or give its location with --url", model.ErrRefused, home)
		}
	}
	return nil
}

func describe(content io.Reader, location string) (model.Archive, error) {
	digest := sha256.New()
	size, err := io.Copy(digest, content)
	return model.Archive{URL: location, SHA256: hex.EncodeToString(digest.Sum(nil)), Size: size}, err
}

var errUnverified = fmt.Errorf("%w: a digest is taken only from a local file or over HTTPS; pass the vendor's "+
	"with --sha256", model.ErrInvalid)

// DescribeTarballURL downloads a tarball. Unless the caller knows its digest, every hop must be
// HTTPS.
func DescribeTarballURL(ctx context.Context, client http.Client, location string, digestKnown bool) (model.Archive, error) {
	client.CheckRedirect = func(next *http.Request, earlier []*http.Request) error {
		if next.URL.Scheme != "https" && !digestKnown {
			return errUnverified
		}
		if len(earlier) >= 10 {
			return errors.New("too many redirects")
		}
		return nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, location, nil)
	if err == nil {
		req.Header.Set("Accept-Encoding", "identity") // the digest is that of the compressed file
		err = client.CheckRedirect(req, nil)
	}
	var resp *http.Response
	if err == nil {
		resp, err = client.Do(req)
	}
	if failed, ok := errors.AsType[*url.Error](err); ok { // whose text has the URL's query
		err = failed.Err
	}
	if err != nil {
		return model.Archive{}, fmt.Errorf("cannot download the tarball: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return model.Archive{}, fmt.Errorf("cannot download the tarball: the server answered %d; check the URL", resp.StatusCode)
	}
	return describe(resp.Body, location)
}
