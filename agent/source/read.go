package source

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"ferryman/model"
)

// maxRead is the maximum size of a response of the read API, in bytes.
const maxRead = 64 << 20

// Get decodes the JSON response of a route of the reference api-server's read API.
func (c *Client) Get(ctx context.Context, path string, query url.Values, into any) error {
	u := c.connection.base.JoinPath(path)
	if len(query) > 0 {
		u.RawQuery = query.Encode()
	}
	got, err := c.connection.do(ctx, http.MethodGet, u, nil, nil, 0, maxRead)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(got.body, into); err != nil {
		return fmt.Errorf("GET %s: %w: the response is not the expected JSON: %w", u.Redacted(), model.ErrInvalid, err)
	}
	return nil
}
