// Package contexts keeps, on an operator's computer, the settings with which commands reach a
// cluster through its api-server.
package contexts

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"ferryman/agent/source"
	"ferryman/internal/host/atomicfile"
	"ferryman/internal/remote"
	"ferryman/model"
)

// Context says how to reach a cluster.
type Context struct {
	Name string `json:"name"`
	// Server is the api-server's URL, without /clusters/NAME.
	Server string `json:"server"`
	// Cluster is the cluster's name on the server. It may be empty if the server has only one.
	Cluster string `json:"cluster,omitempty"`
	// TokenFile holds the administrator's token or a viewer's. An operator needs none.
	TokenFile string `json:"tokenFile,omitempty"`
	// CAFile verifies the server. If it is empty, the system's CAs do.
	CAFile string `json:"caFile,omitempty"`
	// KeyFile holds the operator's private key. Without one, only reports can be read.
	KeyFile string `json:"keyFile,omitempty"`
}

// Path returns the path of a file in the user's configuration directory for Ferryman.
func Path(elements ...string) (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(append([]string{dir, "ferryman"}, elements...)...), err
}

// Write stores a file that only the user can read below that directory, and returns its path.
func Write(content []byte, elements ...string) (string, error) {
	path, err := Path(elements...)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o700)
	}
	if err != nil {
		return "", err
	}
	return path, atomicfile.Write(path, content, 0o600)
}

func read(elements ...string) ([]byte, error) {
	path, err := Path(elements...)
	if err != nil { // a user without a home has no files
		return nil, errors.Join(fs.ErrNotExist, err)
	}
	return os.ReadFile(path)
}

func remove(elements ...string) error {
	path, err := Path(elements...)
	if err == nil {
		err = os.Remove(path)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Save stores c and makes it the current context.
func Save(c Context) error {
	if err := Store(c); err != nil {
		return err
	}
	return Use(c.Name)
}

// Store creates or replaces the context with c's name.
func Store(c Context) (err error) {
	if !source.ValidName(c.Name) {
		return fmt.Errorf("%w: a context's name has letters, digits and ._-, not %q", model.ErrInvalid, c.Name)
	}
	for _, path := range []*string{&c.TokenFile, &c.CAFile, &c.KeyFile} {
		if *path != "" {
			if *path, err = filepath.Abs(*path); err != nil {
				return err
			}
		}
	}
	raw, err := json.MarshalIndent(c, "", "  ")
	if err == nil {
		_, err = Write(append(raw, '\n'), "contexts", c.Name+".json")
	}
	return err
}

// Load returns the context with that name.
func Load(name string) (c Context, err error) {
	raw, err := read("contexts", name+".json")
	if errors.Is(err, fs.ErrNotExist) || !source.ValidName(name) {
		return c, fmt.Errorf("%w: there is no context %q; `ferryman context` lists them", model.ErrInvalid, name)
	}
	if err == nil {
		err = json.Unmarshal(raw, &c)
	}
	if err != nil {
		return c, fmt.Errorf("cannot read context %s: %w", name, err)
	}
	return c, nil
}

// List returns all contexts, ordered by name.
func List() (all []Context, err error) {
	dir, err := Path("contexts")
	if err != nil {
		return nil, err
	}
	files, _ := fs.Glob(os.DirFS(dir), "*.json") // the pattern is valid
	for _, file := range files {
		c, err := Load(strings.TrimSuffix(file, ".json"))
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return all, nil
}

// OfSameServer returns the saved contexts that have c's server.
func (c Context) OfSameServer() ([]Context, error) {
	all, err := List()
	return slices.DeleteFunc(all, func(other Context) bool {
		return strings.TrimRight(other.Server, "/") != strings.TrimRight(c.Server, "/")
	}), err
}

// Remote returns the settings of a connection to c's server.
func (c Context) Remote() source.Remote {
	r := source.Remote{URL: c.Server, TokenFile: c.TokenFile, CAFile: c.CAFile}
	if c.KeyFile != "" {
		r.Sign = c.sign
	}
	return r
}

// sign proves to the server that a request is from the holder of c's key.
func (c Context) sign(r *http.Request, body []byte) error {
	operator, err := remote.ReadOperator(c.KeyFile)
	if err != nil && c.TokenFile != "" { // the token may suffice
		return nil
	}
	base, invalid := url.Parse(c.Server)
	if err = cmp.Or(err, invalid); err != nil {
		return err
	}
	signature, err := operator.SignRequest(remote.Request{Host: r.URL.Hostname(), Method: r.Method, BodyDigest: remote.Digest(body),
		Target: strings.TrimPrefix(r.URL.Path, strings.TrimRight(base.Path, "/")) + "?" + r.URL.RawQuery}, time.Now())
	r.Header.Set(remote.HeaderSignature, signature)
	return err
}

// ForCluster returns the saved operator's context for a cluster on c's server, or else c's own
// credentials for that cluster.
func (c Context) ForCluster(name string) Context {
	if c.Cluster == name {
		return c
	}
	saved, _ := c.OfSameServer() // c will do
	if i := slices.IndexFunc(saved, func(s Context) bool { return s.Cluster == name && s.KeyFile != "" }); i >= 0 {
		return saved[i]
	}
	c.Cluster = name
	return c
}

// Current returns the name of the current context, or "".
func Current() string {
	raw, _ := read("current")
	return strings.TrimSpace(string(raw))
}

// Use makes a saved context the current one.
func Use(name string) error {
	_, err := Load(name)
	if err == nil {
		_, err = Write([]byte(name+"\n"), "current")
	}
	return err
}

// Remove deletes a context. The files that it names are kept.
func Remove(name string) error {
	_, err := Load(name)
	if err == nil && Current() == name {
		err = remove("current")
	}
	if err != nil {
		return err
	}
	return remove("contexts", name+".json")
}

// DefaultKeyFile returns the path of the user's own operator key.
func DefaultKeyFile() (string, error) { return Path("operator.key") }

// EnsureKey creates the user's own operator key, unless it exists. It returns the path of the
// private key, for Context.KeyFile, and the public key, for the agents' remote.operator_keys.
func EnsureKey() (path string, public model.OperatorKey, err error) {
	if path, err = DefaultKeyFile(); err != nil {
		return "", "", err
	}
	operator, err := remote.ReadOperator(path)
	if errors.Is(err, fs.ErrNotExist) {
		var file []byte
		if operator, file, err = remote.NewOperator(); err == nil {
			_, err = Write(file, filepath.Base(path))
		}
	}
	if err != nil {
		return "", "", err
	}
	if u, err := user.Current(); err == nil && operator.Key(u.Username).Check() == nil {
		return path, operator.Key(u.Username), nil
	}
	return path, operator.Key("operator"), nil
}

func (c Context) identityFile() string {
	return fmt.Sprintf("%.16x.json", sha256.Sum256([]byte(strings.TrimRight(c.Server, "/")+"\n"+c.Cluster)))
}

// Known is what an operator knows of a cluster: nothing, its fingerprint or its whole identity.
type Known struct {
	remote.Identity
	// Expected is the fingerprint that the first reply must have, if it is set.
	Expected string `json:"expected,omitempty"`
}

// Known returns what Remember has stored for the cluster.
func (c Context) Known() (k Known, err error) {
	raw, err := read("known", c.identityFile())
	if errors.Is(err, fs.ErrNotExist) {
		return k, nil
	} else if err == nil {
		err = json.Unmarshal(raw, &k)
	}
	if err != nil {
		return k, fmt.Errorf("cannot read the cluster's known identity: %w", err)
	}
	return k, nil
}

// Remember replaces what is known of the cluster. Later replies must match it.
func (c Context) Remember(k Known) error {
	raw, err := json.Marshal(k)
	if err == nil {
		_, err = Write(raw, "known", c.identityFile())
	}
	return err
}
