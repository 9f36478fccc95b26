package demodb

import (
	"context"
	"fmt"
)

// get reads a key. With asPrimary, the server must be writable, and get waits until the log that it
// read from is acknowledged. An unreplicated value could still be lost, so no client may see it.
func (s *server) get(ctx context.Context, key string, asPrimary bool) (response, error) {
	s.mu.Lock()
	value, found := s.data[key]
	at, writable := s.journal.last(), s.writable
	s.mu.Unlock()
	res := response{Value: value, Found: found}
	if !asPrimary {
		return res, nil
	}
	var refusal error
	err := s.until(ctx, func() bool {
		if !writable || !s.writable {
			refusal = s.notPrimary()
		}
		return refusal != nil || s.safe() >= at
	})
	if err != nil {
		err = codedError{codeTimeout, fmt.Errorf("the value that was read has not been committed yet: %w", err)}
	} else {
		err = refusal
	}
	if err != nil {
		return response{}, err
	}
	return res, nil
}
