package monitor

import (
	"testing"
	"time"

	"ferryman/model"
)

func TestForecastOfSlotExhaustion(t *testing.T) {
	t.Parallel()
	before := slowDetails{at: time.Now(), Slots: []model.Slot{{Name: "a", Left: 1100}, {Name: "b", Left: 7}}}
	now := slowDetails{at: before.at.Add(6 * time.Second), Slots: []model.Slot{{Name: "a", Left: 1000}, {Name: "b", Left: 7}}}
	if now.forecast(before); now.Slots[0].Lasts.Std() != time.Minute || now.Slots[1].Lasts != 0 {
		t.Errorf("got %+v, want a minute, and no forecast", now.Slots)
	}
}
