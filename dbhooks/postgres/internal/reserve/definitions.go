package reserve

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// definitions maps the description of each object, such as "table public.orders", to a digest of
// its catalog rows. Digests are comparable only within one major version.
type definitions map[string]string

// ignoringVersions returns a copy of after in which an object keeps its old digest if only its
// collation version has changed. was and is are the digests without that version.
func (before definitions) ignoringVersions(after, was, is definitions) definitions {
	after = maps.Clone(after)
	for name, digest := range was {
		if is[name] == digest && after[name] != "" {
			after[name] = before[name]
		}
	}
	return after
}

// alteredIn returns the objects that after defines differently, or lacks.
func (before definitions) alteredIn(after definitions) (all []string) {
	for name, digest := range before {
		if after[name] != digest {
			all = append(all, name)
		}
	}
	return all
}

// differences returns the objects that were created, changed or dropped between two states. Tables
// come first, because a long list is cut short.
func (before definitions) differences(after definitions) (all []string) {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		switch digest, existed := before[name]; {
		case !existed:
			all = append(all, "new "+name)
		case digest != after[name] && strings.HasPrefix(name, "materialized view "):
			all = append(all, "refreshed or altered "+name)
		case digest != after[name]:
			all = append(all, "altered "+name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if _, exists := after[name]; !exists {
			all = append(all, "dropped "+name)
		}
	}
	isTable := func(change string) bool { return strings.Fields(change)[1] == "table" }
	tables := slices.DeleteFunc(slices.Clone(all), func(change string) bool { return !isTable(change) })
	return append(tables, slices.DeleteFunc(all, isTable)...)
}

// catalogRows selects rows x of a catalog, and assigns each to the object that it helps to define.
type catalogRows struct {
	from          string // the catalog, and any joins and conditions
	class, object string // the catalog and the OID of the object
	value         string // what must stay the same
}

// objectsOf returns the users' objects in a catalog that has a row for each.
func objectsOf(catalog string) catalogRows {
	return catalogRows{catalog + " x where oid >= 16384", "tableoid", "oid", "x"}
}

// partsOf returns rows that belong to the object in class whose OID is in the given column.
func partsOf(class, catalog, column string) catalogRows {
	return catalogRows{fmt.Sprintf("%s x where %s >= 16384", catalog, column), "'" + class + "'::regclass", column, "x"}
}

// parameterACLSince is the first version with pg_parameter_acl and pg_publication_namespace.
const parameterACLSince = 15

// databaseCatalogs leave out what VACUUM, ANALYZE, REINDEX, CLUSTER and TRUNCATE change. The ID of
// the transaction that wrote a row reveals what changes data but no definition: REFRESH
// MATERIALIZED VIEW, and ALTER COLUMN TYPE with USING.
func databaseCatalogs(major int) []catalogRows {
	const relation = "'pg_class'::regclass"
	all := []catalogRows{
		{"pg_class x where (oid >= 16384 or relacl is not null) and relpersistence <> 't'", "tableoid", "oid",
			`row(relowner, relam, reltablespace, relpersistence, relrowsecurity, relforcerowsecurity, relreplident, relacl,
				reloptions, relpartbound, case when relkind = 'm' then xmin::text when relkind <> 'i' then oid::text end)`},
		{"pg_attribute x join pg_class c on c.oid = attrelid where attrelid >= 16384 and attnum > 0 and " +
			"relkind not in ('i', 'I', 't') and relpersistence <> 't'", relation, "attrelid", "row(attnum, x.xmin)"},
		{"pg_index x where indexrelid >= 16384", relation, "indexrelid", `row(indrelid, indisunique, indisprimary,
			indisreplident, indkey, indcollation, indclass, indoption, indexprs, indpred)`},
		{"pg_constraint x where oid >= 16384", "case when conrelid = 0 then 'pg_type'::regclass else " + relation + " end",
			"greatest(conrelid, contypid)", "row(oid, conname, condeferrable, condeferred, convalidated)"},
		{"pg_trigger x where tgrelid >= 16384", relation, "tgrelid",
			"row(tgname, tgfoid, tgtype, tgenabled, tgattr, tgargs, tgqual)"},
		{"pg_inherits x join pg_class c on c.oid = inhrelid where relkind <> 'i'", relation, "inhrelid", "x"},
		{"pg_type x where oid >= 16384 and typrelid = 0 and typarray <> 0", "tableoid", "oid", "x"},
		{"pg_proc x where oid >= 16384 or proacl is not null", "tableoid", "oid", "x"},
		{"pg_namespace x", "tableoid", "oid", "x"},
		{"pg_extension x", "tableoid", "oid", "x"},
		{"pg_description x where objoid >= 16384", "classoid", "objoid", "row(objsubid, description)"},
		{"pg_seclabel x", "classoid", "objoid", "row(objsubid, provider, label)"},
		{"pg_publication_rel x join pg_publication p on p.oid = prpubid where pubname !~ " + ownPublications,
			"p.tableoid", "prpubid", "x"},
		partsOf("pg_class", "pg_attrdef", "adrelid"), partsOf("pg_class", "pg_rewrite", "ev_class"),
		partsOf("pg_class", "pg_policy", "polrelid"), partsOf("pg_class", "pg_sequence", "seqrelid"),
		partsOf("pg_class", "pg_foreign_table", "ftrelid"), partsOf("pg_type", "pg_enum", "enumtypid"),
		partsOf("pg_opfamily", "pg_amop", "amopfamily"), partsOf("pg_opfamily", "pg_amproc", "amprocfamily"),
		partsOf("pg_ts_config", "pg_ts_config_map", "mapcfg"),
	}
	for catalog := range strings.FieldsSeq(`pg_am pg_cast pg_collation pg_conversion pg_default_acl pg_event_trigger
		pg_foreign_data_wrapper pg_foreign_server pg_language pg_opclass pg_operator pg_opfamily pg_publication
		pg_statistic_ext pg_transform pg_ts_config pg_ts_dict pg_ts_parser pg_ts_template pg_user_mapping`) {
		all = append(all, objectsOf(catalog))
	}
	if major >= parameterACLSince {
		all = append(all, partsOf("pg_publication", "pg_publication_namespace", "pnpubid"))
	}
	return all
}

// sharedCatalogs leave out passwords, which the reserve copies.
func sharedCatalogs(major int) []catalogRows {
	const role = "'pg_authid'::regclass"
	all := []catalogRows{
		{"pg_authid x", "tableoid", "oid", "to_jsonb(x) - 'rolpassword'"},
		{"pg_auth_members x", role, "member", "to_jsonb(x) - 'oid'"},
		{"pg_database x", "tableoid", "oid", "to_jsonb(x) - '{datfrozenxid,datminmxid,dathasloginevt}'::text[]"},
		{"pg_db_role_setting x", "case when setdatabase = 0 then " + role + " else 'pg_database'::regclass end",
			"coalesce(nullif(setdatabase, 0), nullif(setrole, 0), 10)", "x"},
		{"pg_shdescription x", "classoid", "objoid", "description"},
		{"pg_tablespace x", "tableoid", "oid", "x"},
		{"pg_subscription x", "tableoid", "oid", "oid"},
	}
	if major >= parameterACLSince {
		all = append(all, objectsOf("pg_parameter_acl"))
	}
	return all
}

// withoutVersions returns the catalogs without the collation versions, which REFRESH VERSION sets
// after the REINDEX that another ICU library requires. The reserve keeps its library and indexes,
// so that is no loss. The ordinary digests include the versions, because those of older agents do.
func withoutVersions(catalogs ...catalogRows) (all []catalogRows) {
	for _, c := range catalogs {
		if strings.HasPrefix(c.from, "pg_collation ") || strings.HasPrefix(c.from, "pg_database ") {
			c.value = "to_jsonb(" + c.value + ") - '{collversion,datcollversion}'::text[]"
		}
		all = append(all, c)
	}
	return all
}

// definitionsQuery returns an SQL expression for definitions. It locks no user's object.
func definitionsQuery(catalogs []catalogRows) string {
	var parts []string
	for _, c := range catalogs {
		parts = append(parts, fmt.Sprintf(`select (%s)::oid, (%s)::oid, hashtextextended((%s)::text collate "C", 0) from %s`,
			c.class, c.object, c.value, c.from))
	}
	return `(select json_object_agg(concat(o.type, ' ', o.identity), digest::text)
		from (select class, object, sum(hash) as digest from (` + strings.Join(parts, "\nunion all ") + `)
			as r (class, object, hash) group by 1, 2) g, pg_identify_object(class, object, 0) o
		where o.identity is not null and coalesce(o.schema, o.identity) !~ '^pg_(temp|toast)')`
}
