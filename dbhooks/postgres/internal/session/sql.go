package session

import (
	"context"
	"encoding/json"
	"math"
	"strings"
	"time"
)

// Instant is a time that the server reports in seconds since the Unix epoch. JSON null decodes to
// the zero time.
type Instant struct{ time.Time }

// HoldsReplay is an SQL condition that selects from pg_stat_activity the sessions that may be
// blocking WAL replay.
var HoldsReplay = `backend_type = 'client backend' and pid in (select pid from pg_locks where locktype = 'virtualxid')
	and exists (select from pg_stat_activity
	where backend_type = 'startup' and (wait_event_type = 'Lock' or lower(wait_event) in (` + Literals(conflictEvents) + `)))`

// CommitWaits is an SQL condition: the server-wide synchronous_commit waits for standbys. The value
// in the agent's session may come from its role or database instead.
const CommitWaits = `(case when current_setting('synchronous_commit') not in ('off', 'local') then true
	when (select source from pg_settings where name = 'synchronous_commit')
		not in ('global', 'database', 'user', 'database user') then false
	else not exists (select from pg_file_settings
		where lower(name) = 'synchronous_commit' and applied and lower(setting) in ` + NoWait + `) end)`

// Respelled is an SQL list of the paths that the configuration files spell with redundant slashes.
// The server removes those at its start, and then reports a pending restart after every reload.
const Respelled = `(select lower(name) from pg_file_settings
	where lower(name) in ('data_directory', 'hba_file', 'ident_file') and error is not null
	and rtrim(regexp_replace(setting, '/+([.]/+)*', '/', 'g'), '/') = current_setting(name, true))`

// NoWait lists the values of synchronous_commit that do not wait for standbys.
const NoWait = `('off', 'local', 'false', 'no', '0')`

// ReadOnlyByDefault is an SQL condition: default_transaction_read_only is on for the whole server.
// The agent's own session overrides the setting.
const ReadOnlyByDefault = `(coalesce(
	(select split_part(setting, '=', 2) from pg_db_role_setting, unnest(setconfig) setting
		where setrole = 0 and setdatabase = 0 and setting ~ '^default_transaction_read_only='),
	(select setting from pg_file_settings
		where lower(name) = 'default_transaction_read_only' and applied order by seqno desc limit 1),
	'off') ~* '^(on|t|y|1)')`

// Identifier quotes name for SQL or pg_hba.conf, so that it is never a keyword.
func Identifier(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// UnmarshalJSON decodes the time with microsecond precision, like PostgreSQL's.
func (i *Instant) UnmarshalJSON(raw []byte) error {
	var seconds *float64
	if err := json.Unmarshal(raw, &seconds); err != nil || seconds == nil {
		return err
	}
	i.Time = time.UnixMicro(int64(math.Round(*seconds * 1e6))).UTC()
	return nil
}

// QualifiedName quotes each part of a dotted name as an SQL identifier.
func QualifiedName(name string) string {
	var words []string
	for word := range strings.SplitSeq(name, ".") {
		words = append(words, `"`+strings.ReplaceAll(word, `"`, `""`)+`"`)
	}
	return strings.Join(words, ".")
}

// Literals returns names of settings as a list of lowercase SQL literals.
func Literals(all []string) string {
	var quoted []string
	for _, s := range all {
		quoted = append(quoted, "'"+strings.ReplaceAll(strings.ToLower(s), "'", "''")+"'")
	}
	return strings.Join(quoted, ", ")
}

// EndReaders terminates the sessions that block replay. A standby reconnects only after replaying
// the WAL that it has; until then it receives nothing and acknowledges no commit.
func (c *Client) EndReaders(ctx context.Context) error {
	return c.Query(ctx, "select count(pg_terminate_backend(pid)) from pg_stat_activity where "+HoldsReplay, nil)
}

// Literal returns text as an SQL string literal.
func Literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }
