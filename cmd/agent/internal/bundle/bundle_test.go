package bundle

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"ferryman"
)

// What is signed is the document once more, in a form in which no secret is
// known by its looks.
func TestRedactedHidesWhatIsSigned(t *testing.T) {
	t.Parallel()
	payload := base64.StdEncoding.EncodeToString([]byte(`{"parameters":{"requirepass":"opensesame"}}`))
	got, err := redacted(ferryman.Accepted{Digest: "abc", Envelope: json.RawMessage(`{"payload":"` + payload + `","payloadType":"x","signatures":[{"keyid":"k","sig":"c2ln"}]}`)})
	if err != nil || bytes.Contains(got, []byte(payload)) || !bytes.Contains(got, []byte(`"keyid": "k"`)) {
		t.Errorf("got %v, %s; want no payload, and whose signatures it has", err, got)
	}
}

func TestHide(t *testing.T) {
	t.Parallel()
	tests := []struct{ text, want string }{
		{"nothing to hide, not even a token: it was used", "nothing to hide, not even a token: it was used"},
		{"dial redis://:x@h:1/0?auth=y failed", "dial redis://(redacted)@h:1/0?(redacted) failed"},
		{"password=x, more", "password=(redacted), more"},
		{`"password": "x", "more": 1`, `"password": "(redacted)", "more": 1`},
		{"CONFIG SET masterauth x", "CONFIG SET masterauth (redacted)"},
		{"Authorization: Bearer abc", "Authorization: Bearer (redacted)"},
		{"join with fm1.0123456789abcdef.Zm9v now", "join with (redacted) now"},
		{"-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----\nrest", "(redacted)\nrest"},
		{"[Service]\nEnvironment=REDISCLI_AUTH=x A=b\nUser=redis", "[Service]\nEnvironment=(redacted)\nUser=redis"},
		{"Environment = A=x \\\n  B=x \\\n# why\n;\n  \"C=x y\"\nUser=redis", "Environment =(redacted)\nUser=redis"},
		{"Environment=\nEnvironment=A=x \\\n\nUser=redis", "Environment=\nEnvironment=(redacted)\n\nUser=redis"},
		{"q=open%20sesame and open sesame", "q=(redacted) and (redacted)"},
	}
	for _, test := range tests {
		if got := (secrets{"open sesame"}).hide(test.text); got != test.want {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}

func TestTailTakesTheEnd(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(path, slices.Concat(bytes.Repeat([]byte("a"), maxTail), []byte("end")), 0o600); err != nil {
		t.Fatal(err)
	}
	var b Bundle
	b.tail("log", path)
	b.tail("none", path+".none")
	if len(b.files) != 1 || len(b.files[0].raw) != maxTail || !bytes.HasSuffix(b.files[0].raw, []byte("aend")) {
		t.Errorf("got %d files, want the last %d bytes of one", len(b.files), maxTail)
	}
	if len(b.Missing) != 1 {
		t.Errorf("got %v, want that one is missing", b.Missing)
	}
}

// What a command said before its time was over is in the bundle.
func TestTheBundleHasWhatACommandSaidInTime(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	var b Bundle
	b.addCommandOutput(ctx, "sockets.txt", "sh", "-c", "echo begun; exec sleep 60")
	if len(b.files) != 1 || len(b.Missing) > 0 {
		t.Errorf("got %v and missing %v; want sockets.txt as far as it came", b.files, b.Missing)
	}
}

// A child that holds the output open keeps a command from ending, as a disk that hangs does.
func TestTheBundleWaitsForNoCommandThatHangs(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	var b Bundle
	b.addCommandOutput(ctx, "files.txt", "sh", "-c", "echo begun; sleep 5 &")
	if len(b.files) > 0 || len(b.Missing) != 1 || !errors.Is(b.Missing[0], context.DeadlineExceeded) {
		t.Errorf("got %v and missing %v; want files.txt given up", b.files, b.Missing)
	}
}

func TestRedacted(t *testing.T) {
	t.Parallel()
	s := ferryman.State{
		LastStep: 1<<63 + 1,
		Tokens:   map[string]ferryman.Token{"0123": {Hash: "beef"}},
		Accepted: &ferryman.Accepted{Document: ferryman.Document{
			Database: ferryman.Database{Version: "7.0.15", Parameters: map[string]string{"requirepass": "sesame", "masterauth": "sesame", "maxmemory": "1gb"}},
			Releases: map[string]ferryman.Release{"redis/7.0.15": {Archive: &ferryman.Archive{URL: "https://kim:sesame@files.example.com/r.tar.gz?sign=sesame", SHA256: "aa"}}},
		}},
		Events: []ferryman.Event{{Text: `fetch "https://kim:sesame@files.example.com/r.tar.gz?sign=sesame": refused`}},
	}
	got, err := redacted(s)
	if err != nil {
		t.Fatal(err)
	}
	for _, secret := range []string{"sesame", "beef"} {
		if strings.Contains(string(got), secret) {
			t.Errorf("%s is shown:\n%s", secret, got)
		}
	}
	for _, kept := range []string{"7.0.15", "1gb", "9223372036854775809", "files.example.com/r.tar.gz", "refused", `"sha256": "aa"`} {
		if !strings.Contains(string(got), kept) {
			t.Errorf("%s is missing:\n%s", kept, got)
		}
	}
	if !json.Valid(got) {
		t.Errorf("not JSON:\n%s", got)
	}
}
