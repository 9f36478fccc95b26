package telemetry

import "ferryman/model"

// storageAndTLS adds what only some engines report of a local database.
func (p *page) storageAndTLS(in model.Instance, node, slot string) {
	if in.Detail != nil && in.Detail.Disk != nil {
		p.of(node, "database_disk_free_bytes", "Free space on the file system of the data or of the WAL, whichever has less.",
			float64(in.Detail.Disk.Free), "slot", slot)
		p.of(node, "database_disk_size_bytes", "Size of that file system.", float64(in.Detail.Disk.Size), "slot", slot)
	}
	if in.TLS == nil {
		return
	}
	if !in.TLS.Ends.IsZero() {
		p.of(node, "database_certificate_expiry_timestamp_seconds", "When the certificate that the database presents expires.",
			float64(in.TLS.Ends.Unix()), "slot", slot)
	}
	p.of(node, "database_replication_unverified", "Whether the replica does not verify its source's certificate, or uses no TLS.",
		truth(in.TLS.Unverified), "slot", slot)
}
