# The arguments are %f and %p. While the server reads one segment after another, a worker fetches
# the following ones. Its spool is only a cache: whether a file is missing or unreadable is always
# decided by a synchronous call.
kind=fetch direction=in

# A standby does not try to stream while this script runs, and synchronous commits may be waiting
# for it. It therefore has short timeouts, and leaves the repository alone for a minute after a
# failure.
may_read() { [ -n "$reads_any_owner" ] || owned --io-timeout=2; }
is_unreachable() { [ ! -e recovery.signal ] && recent "$dir/archive-unreachable" 60; }
set_unreachable() { true >"$dir/archive-unreachable"; }

work() {
	(
		while sleep 2 && recent "$files" $patience; do :; done
		finish
	) &
	if [ -e recovery.signal ]; then
		backrest_async archive-get:async "$@"
	else
		may_read && backrest_async --io-timeout=2 archive-get:async "$@"
	fi
}

# prefetch OFFSET starts a worker for the segments from that many after the requested one, unless
# half of them are there, or the last worker has met an error or the end of the archive.
prefetch() (
	offset=$1
	read -r size <"$spool/segment-size" || exit
	total=$((queue / size))
	[ $total -ge 2 ] || total=2
	set -- "$files"/*
	[ $# -le $((total / 2)) ] || exit
	for cached; do
		case $cached in *.ok | *.error) exit 1 ;; esac
	done
	is_idle && ! is_unreachable && measure_disk "$home" && [ $spare -gt $((total * size)) ] || exit
	timeline=${file%????????????????} position=${file#????????} per_folder=$((0x100000000 / size))
	number=$((0x${position%????????} * per_folder + 0x${position#????????} + offset))
	start_worker $(
		for n in $(seq $number $((number + total - 1))); do
			printf '%s%08X%08X\n' "$timeline" $((n / per_folder)) $((n % per_folder))
		done | while read -r name; do [ -e "$files/$name" ] || echo "$name"; done
	)
) 2>/dev/null

take_prefetched() {
	[ -d "$files" ] || return
	launched=
	until [ -e "$files/$file" ] || is_unreachable; do
		if is_idle; then
			[ -z "$launched" ] && [ ! -e "$files/$file" ] && prefetch 0 || break
			launched=yes
		elif [ $ticks -gt 150 ] && [ ! -e recovery.signal ]; then
			set_unreachable
		fi
		nap
	done
	mv "$files/$file" "$target" 2>/dev/null
}

# PostgreSQL takes any status from 1 to 125 for the end of the archive. That is right for a standby,
# which then streams, but would end a restore early.
fetch_for_restore() {
	began=$(date +%s)
	for delay in $retry_delays 0; do
		backrest archive-get "$file" "$target"
		status=$?
		[ $status -gt 1 ] || return $status
		[ $(($(date +%s) - began)) -lt 60 ] || break # pgBackRest retries S3 for minutes by itself
		sleep "$delay"
	done
	return 126
}

fetch_for_standby() {
	limit='timeout -s KILL 15'
	case $file in *.history) ;; *) may_read ;; esac &&
		backrest --io-timeout=2 archive-get "$file" "$target"
	status=$?
	[ $status -gt 1 ] || return $status
	set_unreachable
	return 1
}

fetch() { if [ -e recovery.signal ]; then fetch_for_restore; else fetch_for_standby; fi; }

# note_fetched prefetches only from the second segment in a row, because a standby that has caught
# up finds at most one.
note_fetched() {
	if [ -e "$spool/segment-size" ]; then
		rm -rf "$files"
		prefetch 1
	else
		mkdir -p "$spool" && stat -c %s "$target" >"$spool/segment-size"
	fi 2>/dev/null
}

if [ "$1" = --worker ]; then
	become_worker "$2"
	shift 2
	work "$@"
	exit
fi
file=$1 target=$2
if ! use "$dir"; then
	echo "ferryman: cannot read $dir/archive-settings" >&2
	[ -e recovery.signal ] && exit 126
	exit 1
fi
# Only the server's own requests for segments use the spool.
if [ "$target" != pg_wal/RECOVERYXLOG ] || [ -z "$server" ] || [ -n "$PGBACKREST_PG1_PATH" ]; then
	is_unreachable && exit 1
	fetch
	exit
fi
take_prefetched && { prefetch 1; exit 0; }
is_unreachable && exit 1
fetch
status=$?
if [ $status -eq 0 ]; then
	note_fetched
elif [ -e "$home/$kind" ]; then
	rm -rf "$home/$kind"
fi
exit $status
