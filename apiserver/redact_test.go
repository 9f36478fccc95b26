package apiserver

import (
	"strings"
	"testing"
	"time"

	"ferryman"
	"ferryman/internal/fleet"
)

func TestJoinTokenHashesAreNeitherServedNorStored(t *testing.T) {
	t.Parallel()
	const marker = "planted-hash"
	s := newSite(t, "sent", "stored", "unreadable")
	config := s.fleetConfig()
	config.Store = s.path("fleet.db")
	s.start(config)
	r := healthy(1)
	r.State.Tokens = map[string]ferryman.Token{"token-id": {Hash: marker}}
	raw := `{"unknown":18446744073709551615,` + s.encode(r)[1:]
	s.registry.store.PutReport("stored", pack([]byte(raw)), time.Now())
	s.start(config)
	s.expect(204, "POST /clusters/sent/status", "sent-secret", raw)
	s.expect(204, "POST /clusters/unreadable/status", "unreadable-secret", `{"backups":7,`+raw[1:])

	for _, name := range []string{"sent", "stored", "unreadable"} {
		status := s.expect(200, "GET /clusters/"+name+"/status", name+"-secret", "")
		if !strings.Contains(status, "token-id") || !strings.Contains(status, "18446744073709551615") {
			t.Errorf("%s: more than the hash was removed: %s", name, status)
		}
		packed, _, err := s.registry.store.Report(name)
		s.check(err)
		for output, text := range map[string]string{
			"status": status, "store": string(unpack(packed)),
			"viewer API": s.expect(200, "GET "+fleet.PathClusters+"/"+name, viewerToken, ""),
		} {
			if strings.Contains(text, marker) {
				t.Errorf("%s: the %s has the hash", name, output)
			}
		}
	}
}
