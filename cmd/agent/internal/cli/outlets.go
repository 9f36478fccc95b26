package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"ferryman/model"
)

// Outlets is the value of --keep, for the commands that make a copy.
type Outlets []model.Outlet

// AddFlag adds --keep to c.
func (o *Outlets) AddFlag(c *cobra.Command) {
	c.Flags().Func("keep", "`kinds` of object that a copy of PostgreSQL keeps, although they can reach other systems: "+
		"foreign-servers, subscriptions, schedulers", func(list string) error {
		more, err := model.ParseOutlets(strings.Split(list, ","))
		*o = append(*o, more...)
		return err
	})
}
