package mgm

import (
	"context"
	"errors"
	"regexp"
	"strings"
)

// A Quota holds RonDB's limits for one database or user. Native backups omit them. Its JSON is
// stored in backups.
type Quota struct {
	User bool   `json:"user,omitempty"`
	Name string `json:"name"`
	// Limits are the arguments of the command that sets the quota, such as rate_per_sec.
	Limits map[string]string `json:"limits"`
}

func (q Quota) String() string {
	if q.User {
		return "the rate limits of user " + q.Name
	}
	return "the quota of database " + q.Name
}

// The reply has a command for ndb_mgm. Up to 25.10, its sizes have the units that the protocol
// implies as a suffix.
var (
	quotaCommand = regexp.MustCompile(`^(?:DATABASE QUOTA|USER) SET (.+?)((?: --[a-z-]+ = \d+[MG]?)+)$`)
	quotaLimit   = regexp.MustCompile(`--([a-z-]+) = (\d+)`)
)

// Quotas returns the quotas of all databases and users, or none if the release lacks them.
func (c *Client) Quotas(ctx context.Context) (all []Quota, err error) {
	for _, user := range []bool{false, true} {
		for next := int64(0); next >= 0; {
			q, err := query(ctx, c, func(s *session) (Quota, error) { return s.quotaFrom(&next, user) })
			if lacksQuotas(err) {
				break
			} else if err != nil {
				return nil, err
			} else if next >= 0 {
				all = append(all, q)
			}
		}
	}
	return all, nil
}

func lacksQuotas(err error) bool {
	const olderDataNodes = 4572
	e, refused := errors.AsType[*Error](err)
	return refused && (e.Code == olderDataNodes || strings.HasPrefix(e.Text, "Unknown command"))
}

// quotaFrom returns the first quota whose ID is at least next, and advances next. If there is none,
// it sets next to -1.
func (s *session) quotaFrom(next *int64, user bool) (Quota, error) {
	req := request{command: "backup quotas", args: []arg{{"nextDatabaseId", *next}}, reply: "backup quotas reply"}
	if user {
		req = request{command: "backup user", args: []arg{{"nextUserId", *next}}, reply: "backup user reply"}
	}
	reply, err := s.call(req)
	if err != nil {
		return Quota{}, err
	} else if reply["num_rows"] == "0" {
		*next = -1
		return Quota{}, nil
	}
	cursor := "nextDatabaseId" // in 26.02 for users too
	if _, ok := reply[cursor]; !ok {
		cursor = "nextUserId"
	}
	after, err := reply.number(cursor)
	if err != nil {
		return Quota{}, err
	}
	line, err := s.in.line()
	if err != nil {
		return Quota{}, err
	}
	m := quotaCommand.FindStringSubmatch(line)
	if m == nil || after <= *next {
		return Quota{}, protocolErrorf("the reply to %q has the quota %.100q and the next ID %d", req.command, line, after)
	}
	q := Quota{User: user, Name: m[1], Limits: map[string]string{}}
	for _, limit := range quotaLimit.FindAllStringSubmatch(m[2], -1) {
		q.Limits[strings.ReplaceAll(limit[1], "-", "_")] = limit[2]
	}
	*next = after
	return q, nil
}

// SetQuota creates a quota. It fails if the database or user has one.
func (c *Client) SetQuota(ctx context.Context, q Quota) error {
	req := request{command: "set quotas", args: []arg{{"database", q.Name}}, reply: "set quotas reply"}
	if q.User {
		req = request{command: "set user", args: []arg{{"username", q.Name}}, reply: "set user reply"}
	}
	for name, value := range q.Limits {
		req.args = append(req.args, arg{name, value})
	}
	_, err := c.command(ctx, req, commandTimeout)
	return err
}
