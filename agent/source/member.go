package source

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"ferryman/model"
)

const (
	// HeaderNode identifies the node that sends a request, as a URL query: its ID, and the time of
	// the latest recovery in its state.
	HeaderNode = "Ferryman-Node"
	// HeaderRemoved has the ID of a node whose request is rejected because a recovery removed it.
	// The status alone is no proof, because a proxy may send it too.
	HeaderRemoved = "Ferryman-Removed"
	// HeaderLeaderless accompanies the last report, once for each member that reports having no
	// Raft leader.
	HeaderLeaderless = "Ferryman-Leaderless"
)

// Member is the node on whose behalf a client sends requests.
type Member struct {
	ID model.NodeID
	// Recovered returns the time of the latest recovery in the node's state, or zero.
	Recovered func() time.Time
	// Removed is called whenever the server responds that a later recovery has removed the node.
	Removed func()
}

func (m *Member) identify(h http.Header) {
	if m != nil {
		h.Set(HeaderNode, url.Values{"id": {string(m.ID)}, "recovered": {m.Recovered().Format(time.RFC3339Nano)}}.Encode())
	}
}

func (m *Member) checkRemoved(r *http.Response) {
	if m != nil && r.StatusCode == http.StatusGone && r.Header.Get(HeaderRemoved) == string(m.ID) {
		m.Removed()
	}
}

// ParseNode decodes HeaderNode. The ID is empty if the header is missing or invalid.
func ParseNode(h http.Header) (id model.NodeID, recovered time.Time) {
	values, _ := url.ParseQuery(h.Get(HeaderNode))
	recovered, err := time.Parse(time.RFC3339Nano, values.Get("recovered"))
	if err != nil {
		return "", time.Time{}
	}
	return model.NodeID(values.Get("id")), recovered
}

// Leaderless returns the names of the members that currently report having no Raft leader.
func (c *Client) Leaderless(ctx context.Context) (names []string, _ error) {
	got, err := c.connection.do(ctx, http.MethodHead, c.connection.base.JoinPath(PathStatus), nil, nil, 0, 0)
	for _, value := range got.header.Values(HeaderLeaderless) {
		names = append(names, strings.Fields(strings.ReplaceAll(value, ",", " "))...) // a proxy may join them
	}
	return names, err
}
