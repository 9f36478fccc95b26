package changes

import (
	"testing"

	"ferryman/model"
)

func TestParseRepository(t *testing.T) {
	s3 := model.S3Repository{Endpoint: "https://s3.example.com", Region: "here"}
	for _, tt := range []struct {
		location string
		flags    model.S3Repository
		want     string // empty for an error
	}{
		{"/mnt/backups/", model.S3Repository{}, "/mnt/backups"},
		{"backups", model.S3Repository{}, ""},
		{"/mnt/backups", s3, ""},
		{"s3://bucket", s3, "https://s3.example.com/bucket"},
		{"s3://bucket/a/b/", s3, "https://s3.example.com/bucket/a/b"},
		{"s3://bucket", model.S3Repository{}, ""},
		{"s3://id:secret@bucket", s3, ""},
		{"https://bucket", s3, ""},
	} {
		if got, err := parseRepository(tt.location, tt.flags); got.String() != tt.want || (err == nil) != (tt.want != "") {
			t.Errorf("%s: got %q and %v, want %q", tt.location, got, err, tt.want)
		}
	}
}
