package report

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// notesKey is the context key of the notes of the running operation.
type notesKey struct{}

// WithNotes returns a context in which Note appends to notes.
func WithNotes(ctx context.Context, notes *[]string) context.Context {
	return context.WithValue(ctx, notesKey{}, notes)
}

// Note adds a side effect to Result.Notes, once. It does nothing outside an operation, and must be
// called from the operation's goroutine.
func Note(ctx context.Context, format string, args ...any) {
	notes, ok := ctx.Value(notesKey{}).(*[]string)
	if text := fmt.Sprintf(format, args...); ok && !slices.Contains(*notes, text) {
		*notes = append(*notes, text)
	}
}

// List formats a list of names into a message, or returns nil if the list is empty.
func List(format string, names []string) []string {
	const most = 10
	if len(names) == 0 {
		return nil
	}
	list := strings.Join(names[:min(most, len(names))], ", ")
	if len(names) > most {
		list += fmt.Sprintf(" and %d more", len(names)-most)
	}
	return []string{fmt.Sprintf(format, list)}
}
