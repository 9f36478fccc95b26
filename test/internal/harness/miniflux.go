package harness

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"ferryman/internal/host/port"
)

// minifluxRows shows the categories that startMiniflux creates like KeptTable.
const minifluxRows = `(select split_part(title, '/', 1) as client, split_part(title, '/', 2)::int as n
	from categories where title like '%/%')`

// startMiniflux runs the feed reader Miniflux, which uses lib/pq, until the test ends. It returns
// two users of its API, whose statements share its connections. It has no feed to fetch. Its web
// pages fail with the pooled URL, because they write a []byte to jsonb.
func startMiniflux(t *testing.T, url string) (users []*Application) {
	t.Helper()
	const admin, password = "admin", "a password"
	address := port.Free()
	cmd := exec.CommandContext(t.Context(), os.Getenv("FERRYMAN_MINIFLUX"))
	cmd.Env = []string{"DATABASE_URL=" + url, "LISTEN_ADDR=" + address, "LOG_LEVEL=error", "RUN_MIGRATIONS=1",
		"CREATE_ADMIN=1", "ADMIN_USERNAME=" + admin, "ADMIN_PASSWORD=" + password}
	var log bytes.Buffer
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		t.Fatalf("cannot start Miniflux, which the stage must install: %v", err)
	}
	t.Cleanup(func() {
		if _ = cmd.Wait(); t.Failed() { // killed with the test
			t.Logf("Miniflux's log begins with:\n%.2000s", &log)
		}
	})

	var key struct{ Token string } // checking the password takes too long for each request
	post := func(ctx context.Context, path, body string, answer any) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+path, strings.NewReader(body))
		if err != nil {
			return err
		}
		if request.Header.Set("X-Auth-Token", key.Token); key.Token == "" {
			request.SetBasicAuth(admin, password)
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		raw, err := io.ReadAll(response.Body)
		if err != nil || response.StatusCode != http.StatusCreated {
			return fmt.Errorf("%s: %s (%v)", response.Status, raw, err)
		}
		return json.Unmarshal(raw, answer)
	}
	Slow.Until(t, "Miniflux answers", func() error { return post(t.Context(), "/v1/api-keys", `{"description": "test"}`, &key) })
	for _, name := range []string{"Miniflux 1", "Miniflux 2"} {
		n, attempt := 1, 0 // a failed request may have used its title
		users = append(users, StartWriter(t, name, func(ctx context.Context) error {
			attempt++
			title, created := fmt.Sprintf("%s/%d/%d", name, n, attempt), struct{ Title string }{}
			if err := post(ctx, "/v1/categories", fmt.Sprintf(`{"title": %q}`, title), &created); err != nil {
				return err
			} else if created.Title != title {
				return fmt.Errorf("got the category %q; want %q", created.Title, title)
			}
			n++
			return nil
		}))
	}
	return users
}
