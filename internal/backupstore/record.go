package backupstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
)

// maxRecord limits the size of the objects that are read into memory.
const maxRecord = 4 << 20

// readRecord returns the content of an object of at most limit bytes.
func readRecord(ctx context.Context, store Store, name string, limit int64) ([]byte, error) {
	body, err := store.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	record, err := io.ReadAll(io.LimitReader(body, limit+1))
	if err == nil && int64(len(record)) > limit {
		err = fmt.Errorf("%s is %w: it is larger than %d bytes", name, ErrDamaged, limit)
	}
	return record, err
}

// ReadJSON decodes an object of at most limit bytes. It returns the zero value if the object does
// not exist, and with any error.
func ReadJSON[T any](ctx context.Context, store Store, name string, limit int64) (none T, err error) {
	var record T
	text, err := readRecord(ctx, store, name, limit)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return none, nil
	case err != nil:
		return none, err
	case json.Unmarshal(text, &record) != nil:
		return none, fmt.Errorf("%s is %w: it is not valid JSON", name, ErrDamaged)
	}
	return record, nil
}

// Renew calls store.Renew, and explains a failure.
func Renew(ctx context.Context, store Store, name string) error {
	if err := store.Renew(ctx, name); err != nil {
		return fmt.Errorf("cannot renew %s in %s, so exempt it from any lifecycle rule that deletes old objects: %w",
			name, store, err)
	}
	return nil
}

// encode returns a record as indented JSON. Encoding cannot fail for the record types.
func encode(record any) []byte {
	text, _ := json.MarshalIndent(record, "", "  ")
	return append(text, '\n')
}
