package runner

import (
	"time"

	"ferryman/model"
)

// pace measures the rate of one task after another.
type pace struct {
	began time.Time
	from  model.Bytes
	last  model.Work
}

// measure returns w with its Rate. That changes only together with Done, because any change of a
// task counts as progress.
func (p *pace) measure(w model.Work, now time.Time) model.Work {
	const shortest = 2 * time.Second
	switch took := now.Sub(p.began); {
	case w.What != p.last.What || w.Done < p.last.Done:
		p.began, p.from, w.Rate = now, w.Done, 0
	case w.Done == p.last.Done:
		w.Rate = p.last.Rate
	case w.Total > 0 && took >= shortest:
		w.Rate = model.Bytes(float64(w.Done-p.from) / took.Seconds())
	}
	p.last = w
	return w
}
