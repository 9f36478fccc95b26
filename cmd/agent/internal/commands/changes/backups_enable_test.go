package changes

import (
	"io"
	"os"
	"strings"
	"testing"

	"ferryman/cmd/agent/internal/support/onhost"
)

func TestOperatorIsHandedTheKey(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	for _, tt := range []struct {
		keyFile, want             string
		discarded, inUse, refused bool
	}{
		{want: "secret\n"}, {inUse: true, want: "secret\n"}, {keyFile: "own"}, {keyFile: "own", discarded: true},
		{discarded: true, refused: true}, {discarded: true, inUse: true},
	} {
		var out strings.Builder
		b := backupsEnabler{keyFile: tt.keyFile,
			cmd: BackupsEnableCommand()}
		b.cmd.SetIn(strings.NewReader(""))
		b.cmd.SetErr(io.Discard)
		if b.cmd.SetOut(&out); tt.discarded {
			b.cmd.SetOut(null)
		}
		err := b.handOver(onhost.SecretFile{Path: "/etc/key", Content: []byte("secret\n")}, tt.inUse)
		if (err != nil) != tt.refused || out.String() != tt.want {
			t.Errorf("%+v: got %q, %v", tt, &out, err)
		}
	}
}
