package model_test

import (
	"strings"
	"testing"
	"time"

	"ferryman/model"
)

func TestExpiryKeepsPinnedBackups(t *testing.T) {
	t.Parallel()
	var all model.Catalog
	for id := range strings.FieldsSeq("2025-11-02 2025-12-07 2026-01-04 2026-01-05+ 2026-01-11 2026-01-12+ 2026-02-01 2026-03-01") {
		ended, err := time.Parse(time.DateOnly, strings.TrimSuffix(id, "+"))
		if err != nil {
			t.Fatal(err)
		}
		all.Backups = append(all.Backups, model.Backup{ID: id, Began: ended, Ended: ended, Incremental: strings.HasSuffix(id, "+")})
	}
	for name, tt := range map[string]struct {
		args    model.BackupArgs
		damaged []string
		want    string
	}{
		"nothing pinned":        {want: "2026-03-01"},
		"three months":          {args: model.BackupArgs{Months: 3}, want: "2026-01-04 2026-02-01 2026-03-01"},
		"two years":             {args: model.BackupArgs{Years: 2}, want: "2025-11-02 2026-01-04 2026-03-01"},
		"a damaged one":         {model.BackupArgs{Years: 1}, []string{"2026-01-04"}, "2026-01-11 2026-03-01"},
		"the last restored one": {args: model.BackupArgs{Restored: "2026-01-12+"}, want: "2026-01-11 2026-01-12+ 2026-03-01"},
	} {
		tt.args.Cutoff = all.Newest().Ended.Add(time.Hour)
		expired, _ := (&model.BackupState{Catalog: all, Damaged: tt.damaged}).Expiry(tt.args)
		var kept []string
		for _, b := range all.Backups {
			if (model.Catalog{Backups: expired}).Index(b.ID) < 0 {
				kept = append(kept, b.ID)
			}
		}
		if got := strings.Join(kept, " "); got != tt.want {
			t.Errorf("%s: kept %s, want %s", name, got, tt.want)
		}
	}
}

func TestCheckedBackupsExpireOnlyAfterARestoreOrWithConsent(t *testing.T) {
	t.Parallel()
	restored, checked := &model.Verification{Backup: "old"}, &model.Verification{Backup: "new"}
	for _, tt := range []struct {
		verified        *model.Verification
		consent, expire bool
		pinned          string
	}{{nil, false, false, ""}, {nil, true, true, ""}, {restored, false, true, "old"}} {
		b := model.BackupSet{BackupState: &model.BackupState{Verified: tt.verified, Checked: checked},
			Policy: &model.BackupPolicy{ExpireUnproven: tt.consent}}
		if args, ok := b.ExpiryArgs(time.Now()); ok != tt.expire || args.Restored != tt.pinned || ok && args.Keep != "new" {
			t.Errorf("%+v: got %+v, %t", tt, args, ok)
		}
	}
}
