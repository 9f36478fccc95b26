package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"
	"golang.org/x/term"

	"ferryman/internal/text/render"
)

// The output formats.
const (
	formTable = "table"
	formJSON  = "json"
	formYAML  = "yaml"
)

// output is the -o flag of a command.
type output struct{ form string }

// flags adds -o, which is checked before the command runs.
func (o *output) flags(c *cobra.Command) {
	forms := []string{formTable, formJSON, formYAML}
	c.Flags().StringVarP(&o.form, "output", "o", formTable, "table, json or yaml")
	_ = c.RegisterFlagCompletionFunc("output", func(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
		return forms, cobra.ShellCompDirectiveNoFileComp
	}) // fails only if the flag is undefined or already registered
	c.PreRunE = func(*cobra.Command, []string) error {
		if !slices.Contains(forms, o.form) {
			return usage("-o %s: must be table, json or yaml", o.form)
		}
		return nil
	}
}

// write writes data as JSON or YAML.
func (o *output) write(w io.Writer, data any) error {
	if o.form == formYAML {
		return writeYAML(w, data)
	}
	return writeJSON(w, data, "  ")
}

// renderStyle enables colours on a terminal, unless NO_COLOR is set (https://no-color.org).
func renderStyle(w io.Writer) render.Options {
	return render.Options{Color: isTerminal(w) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb"}
}

func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func writeJSON(w io.Writer, data any, indent string) error {
	var encoded, escaped bytes.Buffer
	e := json.NewEncoder(&encoded)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	if err := e.Encode(data); err != nil {
		return err
	}
	for _, r := range encoded.String() {
		if r > '~' && render.IsControl(r) { // the encoder has escaped the others
			fmt.Fprintf(&escaped, `\u%04x`, r)
		} else {
			escaped.WriteRune(r)
		}
	}
	_, err := w.Write(escaped.Bytes())
	return err
}

// writeYAML converts the JSON encoding of data to YAML, so that both have the same keys in the same
// order.
func writeYAML(w io.Writer, data any) error {
	var buffer bytes.Buffer
	if err := writeJSON(&buffer, data, ""); err != nil {
		return err
	}
	var root yaml.Node
	if err := yaml.Unmarshal(buffer.Bytes(), &root); err != nil {
		return err
	}
	toBlockStyle(&root)
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	return e.Encode(&root)
}

// toBlockStyle removes JSON's flow style; quotes stay where YAML needs them.
func toBlockStyle(n *yaml.Node) {
	n.Style = 0
	for _, child := range n.Content {
		toBlockStyle(child)
	}
}
