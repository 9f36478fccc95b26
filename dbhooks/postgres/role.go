package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"ferryman"
	"ferryman/dbhooks"
)

// promotes ends recovery and says where it has led, in one exchange: who had the answer needs no
// other, and who had none knows that something may have happened. A server whose stream has just
// broken can miss the word, and would hear it after wal_retrieve_retry_interval: so it is told
// again.
//
// Readers whose snapshot holds the replay up are ended: nothing is written until they are. The
// server itself puts standby.signal back, as the agent may be gone by then.
const promotes = `do $$ begin
	for i in 0 .. 10000000 loop
		exit when not pg_is_in_recovery();
		begin
			if i % 50 = 0 then perform pg_promote(false); end if;
		exception when object_not_in_prerequisite_state then exit;
		end;
		if i % 50 = 49 then
			perform pg_stat_clear_snapshot();
			perform pg_terminate_backend(pid) from pg_stat_activity where ` + holdsReplay + `;
		end if;
		perform pg_sleep(0.001);
	end loop;
	begin
		execute format('copy (select where false) to %L', current_setting('data_directory') || '/` + signalName + `');
	exception when others then null;
	end;
end $$;
select pg_reload_conf();
select json_build_object('at', pg_current_wal_flush_lsn(), 'file', pg_walfile_name(pg_current_wal_insert_lsn()))`

var errNoData = errors.New("there are no data here: initialise or clone it first")

// promotable says why the data that are here cannot be those of a primary.
func promotable(st state, in info) error {
	switch {
	case st.Blank == in.system:
		return errNoData
	case in.replays():
		return errors.New("it still replays its log")
	}
	return nil
}

func (e *Engine) promote(ctx context.Context, st state, c *client, in info, args ferryman.Args) (ferryman.Result, error) {
	var result ferryman.Result
	marker, err := st.Promote(args.Epoch)
	if err == nil {
		err = promotable(st, in)
	}
	if err != nil {
		return result, err
	}
	data, err := e.data(ctx)
	if err != nil {
		return result, err
	}
	next, err := st.tell(args.Sync)
	if err != nil {
		return result, err
	}
	next.Marker, next.Rewound = marker, ""
	if err := e.replace(&st, next); err != nil {
		return result, err
	}
	if err := e.writeConfig(ctx, st, data); err != nil {
		return result, err
	}
	has, _ := confirms(in.Sync)
	if needs, _ := confirms(st.Sync.Names); has < needs { // no write is acknowledged by fewer
		if err := e.obey(ctx, st, c); err != nil {
			return result, err
		}
	}
	if !in.Replica {
		return ferryman.Result{History: in.place().history(), Position: uint64(in.at)}, e.stays(ctx, st, data)
	}
	if err := e.forbidWrites(data); err != nil { // recovery ends by removing it, and the server with that where it is not there
		return result, err
	}
	var now struct {
		At   lsn    `json:"at"`
		File string `json:"file"`
	}
	if err := c.ask(ctx, promotes, &now); err != nil {
		return result, err
	}
	timeline, err := strconv.ParseUint(now.File[:min(8, len(now.File))], 16, 32)
	if err != nil {
		return result, fmt.Errorf("the timeline of %q: %w", now.File, err)
	}
	history := nameTimelines(data, uint32(timeline)).history(in.system, uint32(timeline))
	return ferryman.Result{History: history, Position: uint64(now.At)}, e.stays(ctx, st, data)
}

// stays sees to it that the next start of a primary comes up without writes, and that it is one
// still: who was fenced meanwhile ends.
func (e *Engine) stays(ctx context.Context, st state, data string) error {
	err := errors.Join(e.forbidWrites(data), dbhooks.SyncDir(data)) // the server waits for no disk
	// A word too much would have the server promote itself after a crash.
	err = errors.Join(err, ignore(os.Remove(filepath.Join(data, "promote")), fs.ErrNotExist))
	if now := dbhooks.CheckMarker(e.cfg.Dir, st); now != nil {
		err = errors.Join(err, now, end(ctx, data))
	}
	e.setDiverged("")
	return err
}
