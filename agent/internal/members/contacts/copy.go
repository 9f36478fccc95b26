package contacts

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"ferryman/agent/runner"
)

// copyFile marks a data directory as a copy of a member's. The mark is permanent, because the copy
// would otherwise pass for the member as soon as the original is down.
const copyFile = "refused-copy"

// ErrCopy means that this host's data directory is a copy of another member's.
var ErrCopy = errors.New("this host is a copy of a cluster member")

// MarkCopy keeps agents and guards from using dataDir again. It returns an error for the operator.
func MarkCopy(dataDir, evidence string) error {
	err := runner.OpenFile(filepath.Join(dataDir, copyFile)).Save([]byte(evidence + "\n"))
	return errors.Join(copyError(dataDir, evidence), err)
}

func checkNotCopy(dataDir string) error {
	evidence, err := os.ReadFile(filepath.Join(dataDir, copyFile))
	if err != nil {
		return nil
	}
	return copyError(dataDir, strings.TrimSpace(string(evidence)))
}

func copyError(dataDir, evidence string) error {
	return fmt.Errorf("%w: %s; to add it as a new node, give it its own node.name, move everything out of "+
		"data_dir and tls.dir, and join with a token; if the original is gone permanently, delete %s",
		ErrCopy, evidence, filepath.Join(dataDir, copyFile))
}
