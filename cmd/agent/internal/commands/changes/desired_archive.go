package changes

import (
	"cmp"
	"crypto/md5"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"ferryman/cmd/agent/internal/cli"
	"ferryman/cmd/agent/internal/support/host"
	"ferryman/model"

	"github.com/spf13/cobra"
)

func desiredArchiveCommand() *cobra.Command {
	var checksum, location string
	c := &cobra.Command{Use: "archive FILE", Short: "Check a downloaded tarball, and print its release entry",
		Long: `Print the entry for a tarball under "releases" in the desired state: its URL, SHA-256
digest and size.

With --checksum, the file must first match the vendor's MD5 or SHA-256 checksum. MD5 shows
that the download is intact, but not who made it: check the vendor's signature for that.
The nodes accept only a file with the printed SHA-256 digest.`,
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			want, err := hex.DecodeString(checksum)
			if c.Flags().Changed("checksum") && (err != nil || len(want) != md5.Size && len(want) != sha256.Size) {
				return cli.Usage("--checksum: expected 32 hexadecimal digits (MD5) or 64 (SHA-256)")
			}
			archive, md5Sum, err := host.DescribeTarball(args[0])
			if err == nil && location == "" {
				err = host.CheckReadableByAgents(archive)
			}
			if err != nil {
				return err
			}
			actual := archive.SHA256
			if len(want) == md5.Size {
				actual = md5Sum
			}
			if checksum != "" && !strings.EqualFold(checksum, actual) {
				return fmt.Errorf("%w: %s has the checksum %s instead of %s; download it again, and check that "+
					"the checksum is for this version and platform", model.ErrRefused, args[0], actual, checksum)
			}
			_, err = fmt.Fprintf(c.OutOrStdout(), "{archive: {url: %q, sha256: %q, size: %d}}\n",
				cmp.Or(location, archive.URL), archive.SHA256, archive.Size)
			return err
		}}
	c.Flags().StringVar(&checksum, "checksum", "", "the MD5 or SHA-256 checksum that the vendor publishes")
	c.Flags().StringVar(&location, "url", "", "where the nodes download the tarball (default: the file's path)")
	return c
}
