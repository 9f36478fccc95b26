package config

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// settingComment matches a commented-out setting in a sample. Unlike prose, it has no space after
// #.
var settingComment = regexp.MustCompile(`(?m)^( *)#(\w+:)`)

func TestSamplesShowEveryKeyAndItsDefault(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		file    string
		into    any
		want    any
		choices []string // mutually exclusive settings to remove
	}{
		{"agent.yaml", new(Config), Default(), []string{"locale:", "encoding:", "data_checksums:",
			"pgdata:", "tablespace_dirs:", "clone_command:", "clone_from:", "clone_max_rate:", "verify_dir:", "file:", "unit:", "exec:", "services:", "hook:"}},
		{"api-server.yaml", new(APIServer), DefaultAPIServer(), []string{"exec:", "dir:", "tokens_dir:", "provisioners_dir:", "provisioner: /"}},
	} {
		t.Run(test.file, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join("..", "..", "configs", test.file)
			raw, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}

			// Loading the unmodified sample leaves all defaults unchanged.
			got := reflect.New(reflect.TypeOf(test.want))
			got.Elem().Set(reflect.ValueOf(test.want))
			if _, err := load(got.Interface(), path, nil); err != nil {
				t.Fatal(err)
			}
			if a, b := asText(t, got.Elem().Interface()), asText(t, test.want); a != b {
				t.Errorf("the sample is\n%s\nthe defaults are\n%s", a, b)
			}

			// With its settings uncommented, the sample has every key. In agent.yaml, each key is
			// explained.
			all := settingComment.ReplaceAllString(string(raw), "$1$2")
			s, origin := schemaOf(reflect.TypeOf(test.want)), map[string]place{}
			set := func(key string, _ any, at place) { origin[key] = at }
			if problems := checkFile(reflect.TypeOf(test.want), test.file, []byte(all), set); len(problems) > 0 {
				t.Fatal(problems)
			}
			lines := strings.Split(string(raw), "\n")
			for _, key := range s.settings() {
				at, ok := origin[key]
				if !ok {
					t.Errorf("%s does not show %s", test.file, key)
					continue
				}
				before := strings.TrimSpace(lines[at.Line-2])
				if test.file == "agent.yaml" && !strings.HasPrefix(before, "# ") {
					t.Errorf("%s:%d: %s has no comment", test.file, at.Line, key)
				}
			}

			// Without the mutually exclusive settings, the uncommented sample is a valid
			// configuration.
			for _, c := range test.choices {
				all = regexp.MustCompile(`(?m)^ *`+c+`.*$`).ReplaceAllString(all, "")
			}
			full := filepath.Join(t.TempDir(), test.file)
			if err := os.WriteFile(full, []byte(all), 0o600); err != nil {
				t.Fatal(err)
			}
			if test.file == "agent.yaml" {
				_, err = Load(full, nil)
			} else {
				_, err = LoadAPIServer(full, nil)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
}

func asText(t *testing.T, c any) string {
	t.Helper()
	b, err := Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
