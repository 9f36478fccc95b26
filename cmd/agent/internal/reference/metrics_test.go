package reference

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// metricRows returns a table row for each metric defined in dir. It reads the source because no
// single scrape contains every metric.
func metricRows(t *testing.T, dir string) string {
	var rows []string
	for path, text := range repoFiles(t, dir+"/*.go") {
		file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if row := metricRow(node); row != "" {
				rows = append(rows, row)
			}
		}
	}
	if len(rows) == 0 {
		t.Errorf("found no metrics in %s; update metricRow", dir)
	}
	slices.Sort(rows)
	return strings.Join(rows, "")
}

// metricRow returns the row of the metric that node defines, or "" if it defines none.
func metricRow(node ast.Node) string {
	switch node := node.(type) {
	case *ast.CompositeLit: // {name, type, help, value}
		s := stringLiterals(node)
		if len(s) == 3 && strings.HasPrefix(s[0], "patroni_") {
			return tableRow(s[0], s[1], s[2])
		}
	case *ast.CallExpr:
		function, ok := node.Fun.(*ast.SelectorExpr)
		if !ok {
			return ""
		}
		switch name := function.Sel.Name; {
		case name == "all" && len(node.Args) >= 3:
			return gaugeRow(node.Args)
		case name == "of" && len(node.Args) >= 4:
			return gaugeRow(node.Args[1:], "node")
		case strings.HasPrefix(name, "New") && strings.HasSuffix(name, "Vec"), name == "NewCounter":
			s := stringLiterals(node) // name, help, labels
			kind := strings.ToLower(strings.TrimSuffix(name[len("New"):], "Vec"))
			if strings.HasPrefix(s[0], "ferryman_fleet_") { // the api-server's, which is on no node
				return tableRow(s[0], kind, strings.Join(s[2:], ", "), s[1])
			}
			return tableRow(s[0], kind, "node, "+strings.Join(s[2:], ", "), s[1])
		}
	}
	return ""
}

// gaugeRow formats the arguments name, help, value and label pairs.
func gaugeRow(args []ast.Expr, labels ...string) string {
	name := stringLiterals(args[0])
	if len(name) != 1 {
		return ""
	}
	for pair := range slices.Chunk(args[3:], 2) {
		labels = append(labels, stringLiterals(pair[0])...)
	}
	help := strings.Join(stringLiterals(args[1]), "")
	return tableRow("ferryman_"+name[0], "gauge", strings.Join(labels, ", "), help)
}

// stringLiterals returns the strings under root. A concatenation counts as one string.
func stringLiterals(root ast.Node) (values []string) {
	ast.Inspect(root, func(node ast.Node) bool {
		if sum, ok := node.(*ast.BinaryExpr); ok && sum.Op == token.ADD {
			if parts := append(stringLiterals(sum.X), stringLiterals(sum.Y)...); len(parts) > 0 {
				values = append(values, strings.Join(parts, ""))
			}
			return false
		}
		if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
			value, _ := strconv.Unquote(literal.Value) // the parser has validated it
			values = append(values, value)
		}
		return true
	})
	return values
}
