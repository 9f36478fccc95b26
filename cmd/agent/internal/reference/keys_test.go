package reference

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"ferryman/agent/config"
	"ferryman/agent/desiredkey"
	"ferryman/model"
)

type schemaNode = map[string]any

// keyReference describes a YAML file as table rows and as a JSON schema. Keys, types and defaults
// come from a Go value, and descriptions from the comments of a sample file.
type keyReference struct {
	t      *testing.T
	sample string
	rows   string
	schema schemaNode
}

// keyChoices lists the values of enumerated keys.
var keyChoices = map[string][]any{
	"log.level":                    {"debug", "info", "warn", "error"},
	"log.format":                   {"text", "json"},
	"database.supervisor":          {config.SupervisorProcess, config.SupervisorSystemd},
	"database.failover.mode":       {model.FailoverManual, model.FailoverAutomatic, model.FailoverWhenPossible},
	"database.pooler.roles.*.mode": {model.PoolTransaction, model.PoolSession},
	"database.durability": {
		model.DurabilityRequired, model.DurabilityPreferred, model.DurabilityLocal, model.DurabilityDefault,
	},
	"rollout.onFailure":       {model.FailureRevert, model.FailureHalt},
	"rollout.finalize":        {model.FinalizeAutomatic, model.FinalizeManual},
	"rollout.primaryUpdate":   {model.PrimaryUpdateAuto, model.PrimaryUpdateSwitchover},
	"rollout.demoteOnRestart": {model.DemoteSafe, model.DemoteAlways},
}

func agentKeys(t *testing.T) *keyReference {
	return describeKeys(t, "configs/agent.yaml", config.Default())
}

func apiServerKeys(t *testing.T) *keyReference {
	return describeKeys(t, "configs/api-server.yaml", config.DefaultAPIServer())
}

func desiredKeys(t *testing.T) *keyReference {
	backups := model.BackupPolicy{}.WithDefaults()
	defaults := model.Document{Backups: &backups, Database: model.Database{ProtectLogicalSlots: new(true),
		Pooler: model.PoolerPolicy{}.WithDefaults()}}.WithDefaults()
	r := describeKeys(t, "configs/desired/full.yaml", defaults)
	r.schema["type"] = "object"
	r.schema["properties"].(schemaNode)["NumberReplicas"] = schemaNode{
		"type": "integer", "description": "Short form of nodes. It must be the only key.",
	}
	r.schema["if"] = schemaNode{"required": []string{"NumberReplicas"}}
	r.schema["then"] = schemaNode{"maxProperties": 1}
	r.schema["else"] = schemaNode{"required": []string{"nodes"}}
	return r
}

func describeKeys(t *testing.T, sample string, defaults any) *keyReference {
	r := &keyReference{t: t, sample: sample}
	r.schema = r.describe("", reflect.ValueOf(defaults))
	return r
}

func (r *keyReference) jsonSchema(title string) string {
	r.schema["$schema"], r.schema["title"] = "http://json-schema.org/draft-07/schema#", title
	raw, err := json.MarshalIndent(r.schema, "", "  ")
	if err != nil {
		r.t.Fatal(err)
	}
	return string(raw) + "\n"
}

// describe returns the schema of key, whose default is v, and adds rows for it and its children.
// In key, "*" stands for a map key and "[]" for a list entry.
func (r *keyReference) describe(key string, v reflect.Value) schemaNode {
	if v.Kind() == reflect.Pointer && v.IsNil() {
		v = reflect.New(v.Type().Elem())
	}
	v = reflect.Indirect(v)
	name := typeName(v.Type())
	s := schemaNode{"type": name}
	repeated := strings.HasPrefix(key, "backups.bootstrap.repository.") ||
		strings.HasPrefix(key, "backups.second.repository.")
	if key != "" && !strings.HasSuffix(key, "*") && !strings.Contains(key, "[]") && !repeated {
		shown, description := "", r.comment(key)
		if name == "boolean" || name != "object" && !v.IsZero() {
			s["default"], shown = v.Interface(), fmt.Sprintf("`%v`", v)
		}
		s["description"] = description
		r.rows += tableRow(key, name, shown, description)
	}
	if choices, ok := keyChoices[key]; ok {
		s["enum"] = choices
	}
	// A section whose entries are all commented out is null in YAML.
	switch {
	case name == "object":
		properties := schemaNode{}
		for field, value := range v.Fields() {
			if child := keyName(field); child != "" {
				properties[child] = r.describe(strings.TrimPrefix(key+"."+child, "."), value)
			}
		}
		s["type"] = []string{"object", "null"}
		s["properties"], s["additionalProperties"] = properties, false
		if strings.Contains(r.sample, "desired") && desiredkey.Get(key).Off.IsForeign {
			s["type"], s["not"] = []string{"object", "null", "boolean"}, schemaNode{"const": true}
		}
	case v.Kind() == reflect.Map:
		s["type"] = []string{"object", "null"}
		s["additionalProperties"] = r.describe(key+".*", reflect.Zero(v.Type().Elem()))
	case v.Kind() == reflect.Slice:
		s["type"] = []string{"array", "null"}
		s["items"] = r.describe(key+"[]", reflect.Zero(v.Type().Elem()))
	case name == "duration":
		s["type"], s["pattern"] = "string", `^(0|([0-9]*\.?[0-9]+(ns|us|µs|ms|s|m|h))+)$`
	case name == "period":
		s["type"], s["pattern"] = "string", `^(never|[0-9]+d|([0-9]*\.?[0-9]+(s|m|h))+)$`
	case name == "size":
		s["type"], s["pattern"] = []string{"string", "integer"}, `^[0-9]+ *([KMG]iB|B)?$`
	case name == "timestamp":
		s["type"] = "string"
	case key == "database.parameters.*":
		s["type"] = []string{"string", "number", "boolean"}
	}
	return s
}

// sampleKey matches a key, which may be commented out, and the comment lines above it.
var sampleKey = regexp.MustCompile(`(?m)((?:^ *# .*\n)*)^( *)#?([\w./-]+):`)

// comment returns the comment above key in the sample file.
func (r *keyReference) comment(key string) string {
	want := regexp.MustCompile("^" + strings.NewReplacer(".", " ", "*", `\S+`).Replace(key) + "$")
	var path []string
	for _, m := range sampleKey.FindAllStringSubmatch(fileText(r.t, repoRoot+r.sample), -1) {
		path = append(path[:len(m[2])/2], m[3])
		if m[1] != "" && want.MatchString(strings.Join(path, " ")) {
			return strings.Join(strings.Fields(strings.ReplaceAll(m[1], "# ", "")), " ")
		}
	}
	r.t.Errorf("%s: add %s with a comment above it", r.sample, key)
	return ""
}

// keyName returns the YAML or JSON name of field, or "" if it has none.
func keyName(field reflect.StructField) string {
	name, _, _ := strings.Cut(cmp.Or(field.Tag.Get("yaml"), field.Tag.Get("json")), ",")
	return strings.TrimPrefix(name, "-")
}

func typeName(t reflect.Type) string {
	switch t {
	case reflect.TypeFor[model.Duration]():
		return "duration"
	case reflect.TypeFor[model.Bytes]():
		return "size"
	case reflect.TypeFor[time.Time]():
		return "timestamp"
	case reflect.TypeFor[model.Period]():
		return "period"
	case reflect.TypeFor[model.Window](), reflect.TypeFor[model.TimeOfDay]():
		return "string"
	}
	switch t.Kind() {
	case reflect.Pointer:
		return typeName(t.Elem())
	case reflect.Slice:
		return "list of " + typeName(t.Elem()) + "s"
	case reflect.Map:
		return "map of " + typeName(t.Elem()) + "s"
	case reflect.Struct:
		return "object"
	case reflect.Bool:
		return "boolean"
	case reflect.Int, reflect.Int64, reflect.Uint32, reflect.Uint64:
		return "integer"
	}
	return t.Kind().String()
}
