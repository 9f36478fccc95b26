package reference

import (
	"encoding/json"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"
)

func TestSchemas(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		keys             *keyReference
		samples, invalid []string
	}{
		{agentKeys(t), []string{"agent.yaml", "services.yaml"}, []string{
			"node: {nmae: n1}", "maintenance: soon", "log: {level: loud}", "services: [{port: 1}]",
		}},
		{desiredKeys(t), []string{"desired/*.yaml"}, []string{
			"", "generation: 1", "nodes: three", "{nodes: 3, NumberReplicas: 3}",
			"{nodes: 3, database: {version: 8.10}}", "{nodes: 3, nodeSettings: {n1: {tag: x}}}",
		}},
	} {
		compiler := jsonschema.NewCompiler()
		err := compiler.AddResource("schema.json", yamlAsJSON(t, test.keys.jsonSchema("test")))
		if err != nil {
			t.Fatal(err)
		}
		schema := compiler.MustCompile("schema.json")
		for _, pattern := range test.samples {
			for path, text := range repoFiles(t, "configs/"+pattern) {
				uncommented := sampleKey.ReplaceAllString(text, "$2$3:")
				for _, text := range []string{text, uncommented} {
					if err := schema.Validate(yamlAsJSON(t, text)); err != nil {
						t.Errorf("%s: %v", path, err)
					}
				}
			}
		}
		for _, text := range test.invalid {
			if schema.Validate(yamlAsJSON(t, text)) == nil {
				t.Errorf("the schema accepts %q", text)
			}
		}
	}
}

// yamlAsJSON decodes text into the types that encoding/json uses, so timestamps become strings.
func yamlAsJSON(t *testing.T, text string) (value any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(text), &value); err != nil {
		t.Fatal(err)
	}
	raw, err := json.Marshal(value)
	if err == nil {
		err = json.Unmarshal(raw, &value)
	}
	if err != nil {
		t.Fatal(err)
	}
	return value
}
