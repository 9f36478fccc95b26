// Package access maintains pg_hba.conf, so that it always admits the cluster's members.
package access
