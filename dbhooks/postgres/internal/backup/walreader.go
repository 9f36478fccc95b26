package backup

import (
	"context"
	"os"
	"slices"
	"sync"

	"ferryman/dbhooks/postgres/internal/wal"
	"ferryman/model"
)

// markReader reads wal.Mark records from archived WAL, and fetches each segment only once.
type markReader struct {
	*Job
	// wanted selects the marks to keep. It is called concurrently.
	wanted func(wal.Mark) bool
	read   map[segmentPart][]wal.Mark
}

// segmentPart is a segment up to the record at last. Lineages share the segments before their fork.
type segmentPart struct {
	database int
	name     string
	last     wal.LSN
}

func (j *Job) newMarkReader(purpose string, wanted func(wal.Mark) bool) *markReader {
	j.begin("is searching the WAL archive for "+purpose, 0)
	return &markReader{Job: j, wanted: wanted, read: map[segmentPart][]wal.Mark{}}
}

// Limits on the segments that are fetched at once, which lie on the database's disk meanwhile.
const maxFetches, maxFetchedBytes = 4, 256 << 20

// backward calls visit for the marks of s from the LSN last down to first, newest first. visit can
// end the walk earlier by returning a higher first.
func (r *markReader) backward(ctx context.Context, s Span, first, last wal.LSN, visit func(wal.Mark) wal.LSN) error {
	if s.Alone {
		return nil
	}
	batch := min(max(maxFetchedBytes/s.segmentSize, 1), maxFetches)
	last = min(last, s.LastRecord)
	part := func(n uint64) segmentPart {
		return segmentPart{s.Database.ID, s.name(n), min(last, wal.LSN((n+1)*s.segmentSize))}
	}
	for end := s.number(last) + 1; end > s.number(first); {
		count := min(batch, end-s.number(first))
		marks := make([][]wal.Mark, count)
		errs := inParallel(int(count), int(count), func(i int) (err error) {
			n, known := end-1-uint64(i), false
			if marks[i], known = r.read[part(n)]; !known {
				marks[i], err = r.readSegment(ctx, s, n, last)
			}
			return err
		})
		for i := 0; i < len(marks) && end > s.number(first); i, end = i+1, end-1 {
			if errs[i] != nil {
				return errs[i]
			}
			r.read[part(end-1)] = marks[i]
			for _, m := range slices.Backward(marks[i]) {
				if m.Start >= first {
					first = max(first, visit(m))
				}
			}
		}
	}
	return nil
}

func (r *markReader) readSegment(ctx context.Context, s Span, segment uint64, last wal.LSN) (marks []wal.Mark, err error) {
	dir, err := r.newSegmentDir()
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	source := wal.SegmentSource{Major: s.Database.Major(), SegmentSize: s.segmentSize, Dir: dir,
		Fetch: func(n uint64, path string) error {
			defer r.advance(model.Bytes(s.segmentSize))
			return r.Tool.Archive(s.Database).Fetch(ctx, s.name(n), path)
		}}
	err = source.ReadMarks(segment, last, func(m wal.Mark) {
		if r.wanted(m) {
			m.Subtransactions = nil // there can be millions
			marks = append(marks, m)
		}
	})
	return marks, err
}

// inParallel calls f for each number below count, with at most limit calls at once, and returns
// their errors.
func inParallel(count, limit int, f func(int) error) []error {
	errs, slots := make([]error, count), make(chan struct{}, limit)
	var calls sync.WaitGroup
	for i := range count {
		slots <- struct{}{}
		calls.Go(func() {
			errs[i] = f(i)
			<-slots
		})
	}
	calls.Wait()
	return errs
}
