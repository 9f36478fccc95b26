package apiserver

import (
	"bytes"
	"encoding"
	"encoding/json"
	"flag"
	"maps"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"ferryman/agent/source"
	"ferryman/apiserver/fleet"
	"ferryman/internal/remote"
	"ferryman/internal/unattended"
	"ferryman/model"
)

var update = flag.Bool("update", false, "regenerate the OpenAPI description")

const openAPIFile = "../configs/schemas/api-server.openapi.json"

type object = map[string]any

// operation describes a route. A body is a Go value for JSON, or a media type for anything else.
type operation struct {
	summary  string
	security []string          // any one of these schemes; none for a public route
	query    map[string]string // descriptions by parameter
	request  any
	response any
	statuses map[int]string // besides 401; the response body belongs to 200
}

const statusTooLarge = http.StatusRequestEntityTooLarge

func operations() map[string]operation {
	agent, viewer := []string{"clusterToken"}, []string{"viewerToken", "session", "signature"}
	either, report := slices.Concat(viewer, agent), json.RawMessage{}
	const one, noCluster = fleet.PathClusters + "/{name}", "There is no such cluster."
	admin, node := []string{"adminToken", "signature"}, map[string]string{"node": "Name of the node."}
	const noAdmin = "The caller lacks the role, or admin.token_file is not set."
	revocation := map[int]string{200: "The ended grants.", 400: "Invalid body.", 403: noAdmin,
		409: "It names only the caller's own key, or an administrator's on one cluster."}
	all := map[string]operation{
		"POST " + one + remote.PathCalls: {summary: "Pass a signed call to the agent of one node, or of all", security: admin,
			query: node, request: remote.Signed{}, response: remote.Signed{},
			statuses: map[int]string{200: "The first reply.", 400: "Invalid body.", 403: noAdmin, 404: noCluster,
				503: "No agent has fetched the call, if the header " + source.HeaderNoEffect + " is set.", 504: "An agent may have the call, but has not replied."}},
		"PUT " + remote.PathAdminToken: {summary: "Replace the administrator's token", security: admin, request: fleet.SignIn{},
			statuses: map[int]string{204: "Replaced.", 400: "The token is too short.", 403: noAdmin, 409: "Its file cannot be written."}},
		"PUT " + remote.PathViewerToken: {summary: "Replace the viewers' token", security: admin, request: fleet.SignIn{},
			statuses: map[int]string{204: "Replaced.", 400: "The token is too short.", 403: noAdmin, 409: "Its file cannot be written."}},
		"GET " + remote.PathViewerToken: {summary: "Read the viewers' token", security: admin, response: fleet.SignIn{},
			statuses: map[int]string{200: "The token.", 403: noAdmin, 409: "viewer.token_file is not set, or cannot be read."}},
		"GET " + one + remote.PathDesiredFile: {summary: "Read the file of the desired state", security: admin,
			response: remote.DesiredFile{},
			statuses: map[int]string{200: "The file.", 403: noAdmin, 404: noCluster, 503: "It cannot be read."}},
		"PUT " + one + remote.PathDesiredFile: {summary: "Replace the file of the desired state", security: admin,
			request: remote.Replacement{},
			statuses: map[int]string{204: "Replaced.", 400: "Invalid desired state.", 403: noAdmin, 404: noCluster,
				409: "The file no longer has the old text.", 423: "It is signed, or belongs to git.", 503: "It cannot be written."}},
		"GET " + one + remote.PathGrants: {summary: "List a cluster's operators and viewers, and the administrators", security: admin,
			response: []remote.Grant{}, statuses: map[int]string{200: "The grants.", 403: noAdmin}},
		"GET " + remote.PathServer + remote.PathGrants: {summary: "List everyone's roles", security: admin,
			response: []remote.Grant{}, statuses: map[int]string{200: "The grants.", 403: noAdmin}},
		"POST " + one + remote.PathGrants: {summary: "Add an operator or a viewer to a cluster", security: admin, request: remote.Grant{},
			statuses: map[int]string{200: "Granted.", 400: "Invalid grant.", 403: noAdmin, 404: noCluster, 409: "The key is revoked."}},
		"POST " + one + remote.PathRevocations: {summary: "Revoke a person on a cluster", security: admin,
			request: remote.Revocation{}, response: []remote.Grant{}, statuses: revocation},
		"POST " + remote.PathServer + remote.PathRevocations: {summary: "Revoke a person everywhere", security: admin,
			request: remote.Revocation{}, response: []remote.Grant{}, statuses: revocation},
		"POST " + remote.PathAdministrators: {summary: "Enroll an administrator", security: []string{"recoveryKey"},
			request: remote.Enrollment{}, response: remote.Tokens{},
			statuses: map[int]string{200: "The tokens that were replaced.", 400: "Invalid key.", 409: "The key is revoked.",
				401: "The token is missing or invalid."}},
		"GET " + fleet.PathClusters: {summary: "List the caller's clusters, the most urgent first", security: viewer,
			response: fleet.Fleet{}, statuses: map[int]string{200: "The fleet."}},
		"GET " + one: {summary: "Get a cluster's summary and last report", security: either,
			response: fleet.Cluster{}, statuses: map[int]string{200: "The cluster.", 404: noCluster}},
		"GET " + one + "/events": {summary: "List a cluster's newest events, oldest first", security: either,
			query:    map[string]string{"limit": "Number of events, from 1 to 1000. The default is 200."},
			response: fleet.Events{}, statuses: map[int]string{200: "The events.", 400: "Invalid limit.", 404: noCluster}},
		"GET " + one + "/history": {summary: "Get a cluster's replication lag and write downtime", security: either,
			query:    map[string]string{"range": "Duration that ends now, up to 720h. The default is 1h."},
			response: fleet.History{}, statuses: map[int]string{200: "The history.", 400: "Invalid range.", 404: noCluster}},
		"GET " + fleet.PathStream: {summary: "Follow the fleet", security: viewer, response: "text/event-stream",
			statuses: map[int]string{503: "Too many streams are open.",
				200: "Server-sent events: fleet (a Fleet that replaces all earlier data), cluster (one " +
					"Summary), and every 5 seconds time (the server's time)."}},
		"GET " + fleet.PathSession: {summary: "Find out whether and how the request is authenticated",
			response: fleet.Session{}, statuses: map[int]string{200: "The session."}},
		"POST " + fleet.PathSession: {summary: "Exchange the viewer token for a session cookie", request: fleet.SignIn{},
			statuses: map[int]string{204: "The cookie is set for 12 hours.", 400: "Invalid body.",
				401: "Wrong token.", statusTooLarge: "The body exceeds 8 KiB.", 415: "The body is not JSON."}},
		"DELETE " + fleet.PathSession: {summary: "Sign out", statuses: map[int]string{204: "The session is ended, and its cookie removed."}},
		"GET /metrics": {summary: "Get Prometheus metrics", security: viewer, response: "text/plain",
			statuses: map[int]string{200: "The metrics."}},
		"GET /artefacts/{path...}": {summary: "Download a release file, if artefacts is set",
			response: "application/octet-stream",
			statuses: map[int]string{200: "The file.", 206: "The requested range.", 404: "There is no such file."}},
	}
	const invalid = "Invalid request."
	maps.Copy(all, map[string]operation{
		"GET " + clusterPrefix + unattended.PathSetup: {summary: "Follow the creation of a cluster", security: admin,
			response: unattended.Progress{}, statuses: map[int]string{200: "Empty if there is no such cluster.", 403: noAdmin}},
		"PUT " + clusterPrefix + unattended.PathSetup: {summary: "Create a cluster whose hosts set themselves up",
			security: admin, request: unattended.Order{},
			statuses: map[int]string{200: "Its first host has been requested.", 400: invalid, 403: noAdmin,
				409: "The cluster exists.", 501: "clusters.provisioner is not set.", 503: "A file or the provisioner failed."}},
		"PUT " + clusterPrefix + unattended.PathReattach: {summary: "Give a restored server a cluster's files",
			security: admin, request: unattended.Reattachment{},
			statuses: map[int]string{200: "The cluster has a desired state.", 400: invalid, 403: noAdmin,
				409: "The running cluster has another token.", 503: "A file cannot be written."}},
		"DELETE " + clusterPrefix + unattended.PathSetup: {summary: "Remove a created cluster's hosts, and then its files",
			security: admin, request: unattended.Deletion{}, response: unattended.Remains{},
			statuses: map[int]string{200: "Repeat the request while hosts are being removed.", 400: invalid, 403: noAdmin,
				409: "The cluster has another ID.", 501: "It was not created here.", 503: "A file or the provisioner failed."}},
		"POST " + clusterPrefix + unattended.PathTicket: {summary: "Get a new host's settings and join token",
			security: []string{"ticket"}, request: unattended.Claim{}, response: unattended.Host{},
			statuses: map[int]string{200: "The host.", 400: invalid, 401: "The ticket is not valid.", 503: "No member has answered."}},
		"POST " + clusterPrefix + unattended.PathJoinRequest: {summary: "Wait for a host that needs a join token", security: agent,
			request: unattended.Poll{}, response: unattended.JoinRequest{}, statuses: map[int]string{200: "The host, if any.", 400: invalid}},
		"POST " + clusterPrefix + unattended.PathJoinToken: {summary: "Pass a join token to a waiting host", security: agent,
			request: unattended.JoinToken{}, statuses: map[int]string{200: "Received.", 400: invalid}},
	})
	for pattern, op := range map[string]operation{
		"GET " + remote.PathCalls: {summary: "Wait for operators' calls", query: node, response: []remote.Delivery{},
			statuses: map[int]string{200: "The calls.", 204: "None arrived within 25 seconds.", 400: "Invalid node."}},
		"POST " + remote.PathCalls + "/{ticket}": {summary: "Reply to a call", request: remote.Signed{},
			statuses: map[int]string{204: "Received.", statusTooLarge: "The body exceeds 32 MiB."}},
		"POST " + remote.PathLeaderless: {summary: "Report that an agent has no Raft leader", request: remote.Leaderless{},
			statuses: map[int]string{204: "Received.", 400: "Invalid body."}},
		"GET " + source.PathDesiredState: {summary: "Get the desired state", response: "application/yaml",
			query: map[string]string{"wait": "With If-None-Match, how long to wait for a change, up to 1m."},
			statuses: map[int]string{304: "It has not changed.", 400: "Invalid wait.", 503: "There is no valid file.",
				200: "The last valid version. The header " + HeaderProblem + " says why a newer one is not served."}},
		"POST " + source.PathDesiredHosts: {summary: "Request a total number of hosts", request: source.HostRequest{},
			statuses: map[int]string{200: "Accepted.", 400: "Invalid request.", 409: "A newer leader has made a request.",
				statusTooLarge: "The body exceeds 256 KiB.", 501: "There is no provisioner.", 503: "The provisioner failed."}},
		"GET " + source.PathCurrentHosts: {summary: "List the running hosts", response: []string{},
			statuses: map[int]string{200: "Each is name or name:port.", 503: "The provisioner failed."}},
		"POST " + source.PathStatus: {summary: "Send the leader's report", request: report,
			statuses: map[int]string{204: "Received.", 400: "The body is not JSON.",
				statusTooLarge: "The report exceeds a size limit.", 429: "More than 10 reports a second."}},
		"GET " + source.PathStatus: {summary: "Get the last report", response: report,
			statuses: map[int]string{200: "The report, without secrets. The header Age has its age, and " +
				source.HeaderDesiredFile + " the fields of Desired as a URL query.", 204: "There is none yet."}},
	} {
		op.security = agent
		op.statuses[http.StatusGone] = "A recovery has removed the node in the header " + source.HeaderNode + "."
		method, path, _ := strings.Cut(pattern, " ")
		all[method+" "+clusterPrefix+path] = op
		op.summary += " (server for a single cluster)"
		all[pattern] = op
	}
	return all
}

// components collects the schemas of named types.
type components object

func (c components) schema(t reflect.Type) object {
	switch {
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case t == reflect.TypeFor[json.RawMessage]():
		return object{"type": "object", "description": "The output of `ferryman status -o json`."}
	case t == reflect.TypeFor[fleet.Health]():
		return object{"type": "string", "enum": fleet.Healths}
	case t.Kind() == reflect.Pointer:
		return c.schema(t.Elem())
	case t.Kind() == reflect.String, t == reflect.TypeFor[[]byte](), t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return object{"type": "string"}
	case t.Kind() == reflect.Bool:
		return object{"type": "boolean"}
	case t.Kind() == reflect.Float64:
		return object{"type": "number"}
	case t.Kind() == reflect.Slice:
		return object{"type": "array", "items": c.schema(t.Elem())}
	case t.Kind() == reflect.Map:
		return object{"type": "object", "additionalProperties": c.schema(t.Elem())}
	case t.Kind() != reflect.Struct:
		return object{"type": "integer"}
	}
	properties, required := object{}, []string{}
	for field := range t.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if name == "-" {
			continue
		}
		if properties[name] = c.schema(field.Type); options == "" {
			required = append(required, name)
		}
	}
	c[t.Name()] = object{"type": "object", "properties": properties, "required": required}
	return object{"$ref": "#/components/schemas/" + t.Name()}
}

func (c components) content(body any) object {
	if mediaType, ok := body.(string); ok {
		return object{mediaType: object{}}
	}
	return object{"application/json": object{"schema": c.schema(reflect.TypeOf(body))}}
}

func (c components) describe(path string, op operation) object {
	parameters, security, responses := []object{}, []object{}, object{}
	for _, m := range regexp.MustCompile(`\{(\w+)\}`).FindAllStringSubmatch(path, -1) {
		parameters = append(parameters, object{"name": m[1], "in": "path", "required": true, "schema": object{"type": "string"}})
	}
	for _, name := range slices.Sorted(maps.Keys(op.query)) {
		parameters = append(parameters,
			object{"name": name, "in": "query", "description": op.query[name], "schema": object{"type": "string"}})
	}
	for _, scheme := range op.security {
		security = append(security, object{scheme: []string{}})
		responses["401"] = object{"description": "The token is missing or invalid."}
	}
	for status, text := range op.statuses {
		response := object{"description": text}
		if status == http.StatusOK && op.response != nil {
			response["content"] = c.content(op.response)
		}
		responses[strconv.Itoa(status)] = response
	}
	out := object{"summary": op.summary, "parameters": parameters, "security": security, "responses": responses}
	if op.request != nil {
		out["requestBody"] = object{"required": true, "content": c.content(op.request)}
	}
	return out
}

func openAPI() object {
	schemas, paths := components{}, map[string]object{}
	for pattern, op := range operations() {
		method, path, _ := strings.Cut(strings.ReplaceAll(pattern, "...", ""), " ")
		if paths[path] == nil {
			paths[path] = object{}
		}
		paths[path][strings.ToLower(method)] = schemas.describe(path, op)
	}
	return object{"openapi": "3.1.0", "paths": paths,
		"info": object{"title": "Ferryman api-server", "version": "1",
			"description": "Errors are plain text. A route that takes a body or returns a report responds with 503 while " +
				"its memory budget is used up. An authenticating proxy can stand in for the viewer token. " +
				"A person who lacks the role on a cluster gets 403."},
		"components": object{"schemas": schemas, "securitySchemes": object{
			"clusterToken": object{"type": "http", "scheme": "bearer"},
			"adminToken":   object{"type": "http", "scheme": "bearer"},
			"recoveryKey":  object{"type": "http", "scheme": "bearer", "description": "Derived from the recovery file."},
			"signature": object{"type": "apiKey", "in": "header", "name": remote.HeaderSignature,
				"description": "The request, signed with the key of an operator or administrator."},
			"ticket":      object{"type": "http", "scheme": "bearer"},
			"viewerToken": object{"type": "http", "scheme": "bearer"},
			"session": object{"type": "apiKey", "in": "cookie", "name": "ferryman-ID",
				"description": "Set by POST " + fleet.PathSession + ". ID differs between servers."}}}}
}

func TestOpenAPIIsCurrent(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders")
	routes := s.routes()
	s.start(Config{Document: s.path("clusters/orders.yaml"), Artefacts: s.dir})
	defer s.artefacts.Close()
	maps.Copy(routes, s.routes())
	got, want := slices.Sorted(maps.Keys(routes)), slices.Sorted(maps.Keys(operations()))
	if !slices.Equal(got, want) {
		t.Errorf("the routes are\n%q\nbut operations describes\n%q", got, want)
	}
	generated, err := json.MarshalIndent(openAPI(), "", "  ")
	s.check(err)
	if generated = append(generated, '\n'); *update {
		s.check(os.WriteFile(openAPIFile, generated, 0o644))
	}
	if stored, err := os.ReadFile(openAPIFile); err != nil || !bytes.Equal(stored, generated) {
		t.Errorf("%s is out of date; run `go test ./apiserver -run OpenAPI -update`", openAPIFile)
	}
}

func TestResponsesMatchOpenAPI(t *testing.T) {
	t.Parallel()
	s := newSite(t, "orders", "silent")
	s.write("admin", adminToken)
	s.config.AdminTokenFile = s.path("admin")
	r := unavailable(1, 2)
	r.State.Rollout, r.Backups = &model.Rollout{}, &model.BackupStatus{}
	s.report("orders", r)
	generated, err := json.Marshal(openAPI())
	s.check(err)
	description, err := jsonschema.UnmarshalJSON(bytes.NewReader(generated))
	s.check(err)
	compiler := jsonschema.NewCompiler()
	s.check(compiler.AddResource("openapi.json", description))
	ops := operations()
	for pattern := range s.routes() {
		for _, name := range []string{"orders", "silent"} {
			op, request, token := ops[pattern], strings.Replace(pattern, "{name}", name, 1), viewerToken
			if len(op.security) > 0 {
				s.expect(401, request, "", "")
			}
			if slices.Contains(op.security, "clusterToken") {
				token = name + "-secret"
			}
			if slices.Contains(op.security, "adminToken") {
				token = adminToken
			}
			if pattern == "GET "+fleet.PathStream {
				continue // it does not end; see TestStream
			}
			w := s.do(request, token, "")
			if op.statuses[w.Code] == "" {
				t.Errorf("%s: status %d is not described", request, w.Code)
			}
			if _, opaque := op.response.(string); opaque || w.Code != http.StatusOK {
				continue
			}
			_, path, _ := strings.Cut(pattern, " ")
			schema, err := compiler.Compile("openapi.json#/paths/" + strings.NewReplacer("/", "~1", "{", "%7B", "}", "%7D").Replace(path) +
				"/get/responses/200/content/application~1json/schema")
			s.check(err)
			response, err := jsonschema.UnmarshalJSON(w.Body)
			s.check(err)
			if err := schema.Validate(response); err != nil {
				t.Errorf("%s: %v", request, err)
			}
		}
	}
}
