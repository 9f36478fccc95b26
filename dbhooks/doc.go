// Package dbhooks is the contract between Ferryman and a database: what an engine observes, and
// what it does when it is told to.
//
// An engine is told one operation at a time and carries it out to its observed effect; it decides
// nothing. It neither starts nor stops processes: that is for the unit (systemd, or the process
// supervisor). What it knows reaches the plan as data: Traits, Instance, and the Result of an
// operation, above all the blockers of a preflight. The same data as JSON are the contract of a
// program of the user's own (package exec).
//
// # Engines with one primary
//
// They share these rules; package conformance tries every one of them.
//
//   - A process comes up without accepting writes, whatever it was before: only promote gives them.
//     A former primary need not serve reads before promote or follow. The exception is a pause
//     (ClusterInfo.Paused), during which the data start as the operator has left them. Afterwards,
//     promote with a new epoch accepts an instance that was restored or promoted manually.
//   - Status distinguishes a server that is down, one that is hung, and one that is alive but
//     unobservable; see Engine.Status. Any refusal by the server proves that it is alive.
//   - What was acknowledged is on disk by default, and what is on disk is not put aside before
//     something newer is there. Instance.Unsaved says where that is not so, and configure mends it,
//     or Instance.Work that is under way.
//   - An instance that comes up tells the history and the position of the data that it holds, as
//     the history was called when they were written, and never more than it holds. So those of one
//     history compare after a crash of all of them. One that comes up with nothing on its disk is
//     not Initialised, with the reason, and is cloned, not promoted.
//   - Instance.Work is told while it loads, saves or copies, as long as somebody waits for that.
//     Writable is the right to write; Instance.Refuses says why writes are answered with an error
//     all the same.
//   - checkpoint, where there is one, comes before a planned stop and makes the next start quick.
//     It may hold writes up for some seconds, or until unfence. It fails with ErrOnlyCopy where a
//     stop would lose what was acknowledged: then the instance is not stopped.
//   - promote{epoch} makes the instance writable. It is refused (ErrEpoch) below the newest epoch
//     that was heard of here, and at that epoch unless it was this instance that had it; and
//     (ErrFenced) at the epoch at which it was fenced. Where a promotion begins a new history, it
//     may begin one each time. A restarted primary may keep its history only if it has lost nothing
//     that a replica has. A long promotion reports Instance.Work. The Result names history and
//     position.
//   - fence{epoch} is given the epoch of the primary that is to stop. When it returns, no write is
//     accepted any more, and Result.Position of Result.History covers every write that was or will
//     ever be acknowledged. It stays so over restarts, until unfence or a promotion with a newer
//     epoch. A fenced instance still sends its log to its replicas, unless its fence stops it (see
//     below).
//   - unfence{epoch} takes the fence back: an instance that was writable when it was fenced, and
//     has not restarted since, is writable again; any other stays without writes.
//   - follow{from, epoch} makes it a replica; a primary steps down. It returns once the stream
//     stands and has caught up, and fails at once (ErrDiverged) when this instance's data are not a
//     part of the source's history, and when it has none: then clone. It never replaces data. A
//     process that restarts may have to be told again.
//   - verify{history, position, version, parameters} returns when the instance holds at least that
//     position of that history, and its process runs that version with those parameters, whatever
//     was noted; what is not given is not checked. It waits as long as ctx lets it; a version or a
//     parameter that differs fails at once.
//   - initialise makes the first, empty database, once per cluster, and is refused where data
//     exist. It makes nothing writable.
//   - clone{from} makes the data a full copy of the source's. Data that are a part of the source's
//     history are kept; others are set aside under another name, which Result.SetAside tells, and
//     never deleted.
//   - configure{parameters} stores them, applies what can be applied while running, and says
//     whether the rest needs a restart. It is also told before each start, the first one too: the
//     next process runs with them, whoever starts it. What keeps a process from starting is refused
//     (ferryman.ErrInvalid), and what was stored before stays.
//   - preflight changes nothing. Given a version or parameters it says whether the instance can
//     take them; given an epoch, whether it could be promoted; Result.Blockers say why not. With
//     Args.Alone the primary is lost, and that the instance does not stream is no blocker; no data,
//     data that still load, an epoch that is refused are. Result.Position of Result.History then
//     covers every write that the primary acknowledged because this instance has it, and promote
//     keeps them.
//
// Every operation may be repeated and then does no harm, and concerns the one process that it
// found. Do ends when ctx does; its effect may then come later, which is for Status to see.
//
// # Engines whose fence stops the server
//
// Some servers prove in one way only that they take no writes: by having been shut down. Such an
// engine has Traits.FenceStops, and TellsDown with it. All of the above holds, and:
//
//   - fence{epoch} makes the marker durable first. Then it asks the server to shut down, as a
//     client or the database's own tool would, and the unit ends by itself, with success: no
//     restart policy revives it. The fence returns when the process has ended in good order, and
//     the replicas that stream have got everything. It waits for that as long as ctx lets it, and
//     kills only sessions that ignore the shutdown, after which the unit may end with a failure.
//     A process that has written its last, and only has others to tell, such as an
//     archive, counts as ended, for status too: whoever starts the next one waits for it. As long
//     as a write may yet be acknowledged, status has Writable, or no Version, as of one that does
//     not answer.
//   - fence{epoch} of one that is down makes the marker durable, and returns history and position
//     from its disk: the same ones when it is repeated.
//   - The next start comes up without writes, as each does, and fenced for as long as the marker
//     says so. A fence of one that runs without writes stops it too.
//   - clone and rewind may stop the server too, when the new data are to take the place of the old.
//     Its next start has them.
//   - unfence{epoch} of one that is down takes the marker's fence back and leaves it down. It is
//     then started, and promoted at the same epoch, which is still its own.
//
// With TellsDown, one that is down tells what it holds:
//
//   - status has Running false, and Initialised, Fenced, Epoch, History and Position from its disk.
//   - preflight with Args.Alone answers as if it were up: that it is down is no blocker. Whoever
//     promotes it starts it before.
//   - Where the disk does not tell how far it came, as may be after a crash, status has no History,
//     preflight a blocker, and fence fails once the marker is durable. The next start tells.
//
// # Engines in groups
//
// NDB maps onto the same contract. Each process of a node (management, data, SQL) is a Service with
// its own slot and its own Engine value, and Tiers is [mgmd ndbd sql], the order of a rollout.
// Primaries is 0: there is no promote, fence or follow among its Ops, so no rule of the primary
// applies. Status asks the management server: Instance.Group is the node group, and MaxDownPerGroup
// is 1; Blockers carry what the cluster knows and a node cannot, such as "data node 3 is not
// STARTED", "no arbitrator is connected", "a backup is running"; an agent reads them anew just
// before each stop, as the management server does not serialise stops. Since one data node at a
// time is safe at most, a data node also blocks while any other, of whatever group, is not STARTED.
// What stops a data node is `stop v2` of the protocol, in the unit's ExecStop or in drain, never a
// signal. checkpoint, drain, verify{version} and preflight are the Ops.
package dbhooks
