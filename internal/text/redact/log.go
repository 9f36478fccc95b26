package redact

import (
	"context"
	"fmt"
	"log/slog"
)

// Handler returns a handler that applies Text to each message and attribute, and passes them on.
func Handler(next slog.Handler) slog.Handler { return handler{next} }

type handler struct{ next slog.Handler }

func (h handler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(ctx, level)
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	clean := slog.NewRecord(r.Time, r.Level, Text(r.Message), r.PC)
	r.Attrs(func(a slog.Attr) bool {
		clean.AddAttrs(attribute(a))
		return true
	})
	return h.next.Handle(ctx, clean)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.next.WithAttrs(attributes(attrs))}
}

func (h handler) WithGroup(name string) slog.Handler { return handler{h.next.WithGroup(name)} }

func attributes(all []slog.Attr) []slog.Attr {
	clean := make([]slog.Attr, len(all))
	for i, a := range all {
		clean[i] = attribute(a)
	}
	return clean
}

// attribute keeps the type of a value that has no secret.
func attribute(a slog.Attr) slog.Attr {
	switch a.Value = a.Value.Resolve(); a.Value.Kind() {
	case slog.KindGroup:
		a.Value = slog.GroupValue(attributes(a.Value.Group())...)
	case slog.KindString, slog.KindAny:
		text := fmt.Sprint(a.Value.Any())
		if clean := Text(text); clean != text {
			a.Value = slog.StringValue(clean)
		}
	}
	return a
}
