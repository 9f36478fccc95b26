package postgres

import (
	"context"
	"fmt"
	"slices"
)

// notesKey is the context key of the notes of the running operation.
type notesKey struct{}

// withNotes returns a context in which note appends to notes.
func withNotes(ctx context.Context, notes *[]string) context.Context {
	return context.WithValue(ctx, notesKey{}, notes)
}

// note adds a side effect to Result.Notes, once. It does nothing outside an operation, and must be
// called from the operation's goroutine.
func note(ctx context.Context, format string, args ...any) {
	notes, ok := ctx.Value(notesKey{}).(*[]string)
	if text := fmt.Sprintf(format, args...); ok && !slices.Contains(*notes, text) {
		*notes = append(*notes, text)
	}
}
