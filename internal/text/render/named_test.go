package render

import "testing"

// Of several services on a node each line says which it is, once.
func TestNamed(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ slot, is, want string }{
		{"sql", "-", "sql"},
		{"sql", "sql", "sql"},
		{"sql", "sql (fenced)", "sql (fenced)"},
		{"data1", "data", "data1: data"},
		{"data", "database", "data: database"},
		{"db", "primary", "db: primary"},
	} {
		if got := named(tt.slot, tt.is); got != tt.want {
			t.Errorf("%s, %s: got %q, want %q", tt.slot, tt.is, got, tt.want)
		}
	}
}
