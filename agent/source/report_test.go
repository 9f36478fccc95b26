package source_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"ferryman/agent/source"
	"ferryman/model"
)

func TestReportIsSentWithoutSecrets(t *testing.T) {
	t.Parallel()
	bodies := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		raw, _ := io.ReadAll(r.Body)
		bodies <- string(raw)
	}))
	defer server.Close()
	client, err := source.NewClient(source.Remote{URL: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	r := model.Report{State: model.State{Events: []model.Event{{Text: "https://h/r?sig=planted"}}}}
	if err := client.Report(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	if got := <-bodies; strings.Contains(got, "planted") || !strings.Contains(got, "https://h/r") {
		t.Errorf("the server received %s", got)
	}
}
