package pgbackrest

import (
	"strings"
	"testing"
)

func TestInvalidTuningOptionsAreRejected(t *testing.T) {
	for _, tt := range []struct{ key, value, want string }{
		{"process-max", "4", ""},
		{"archive-push.compress-level", "-1", ""},
		{"archive-get-queue-max", "1GiB", ""},
		{"repo1-path", "elsewhere", "not a supported option"},
		{"archive-push.archive-push-queue-max", "1GiB", "not a supported option"},
		{"restore.compress-type", "gz", "use one of archive-push, backup"},
		{".process-max", "4", "names a command"},
		{"compress-type", "gz\ncmd=/bin/sh", "one word"},
		{"process-max", "999", "from 1 to 64"},
		{"io-timeout", "1", "at least 5"},
		{"backup.archive-timeout", "3600", ""},
		{"archive-get-queue-max", "many", "a size"},
		{"repo1-storage-upload-chunk-size", "1MiB", "which S3 requires"},
	} {
		err := Tuning{tt.key: tt.value}.CheckRules()
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s = %q: got %v, want %q", tt.key, tt.value, err, tt.want)
		}
	}
}
