"""The definitions, for duckdb, of the PostgreSQL catalog tables and functions that clients use. Pure.

The columns are those of PostgreSQL 15. A letter after a column's name gives its type: i = integer, l = bigint, o =
object id, b = boolean, a = array of text, n = array of integers, f = float, t = timestamptz. Text needs no letter.
"""

KINDS = {
    "": "VARCHAR",
    "i": "INTEGER",
    "l": "BIGINT",
    "o": "UINTEGER",
    "b": "BOOLEAN",
    "a": "VARCHAR[]",
    "n": "INTEGER[]",
    "f": "DOUBLE",
    "t": "TIMESTAMPTZ",
}

CLASS_IDS = {  # the object ids of the catalog's own tables
    "pg_type": 1247, "pg_attribute": 1249, "pg_proc": 1255, "pg_class": 1259, "pg_am": 2601, "pg_attrdef": 2604,
    "pg_constraint": 2606, "pg_namespace": 2615, "pg_rewrite": 2618,
}  # fmt: skip

PG = """
pg_namespace oid:o nspname nspowner:o nspacl:a
pg_class oid:o relname relnamespace:o reltype:o reloftype:o relowner:o relam:o relfilenode:o reltablespace:o
 relpages:i reltuples:f relallvisible:i reltoastrelid:o relhasindex:b relisshared:b relpersistence relkind relnatts:i
 relchecks:i relhasrules:b relhastriggers:b relhassubclass:b relrowsecurity:b relforcerowsecurity:b relispopulated:b
 relreplident relispartition:b relrewrite:o relfrozenxid:i relminmxid:i relacl:a reloptions:a relpartbound
pg_attribute attrelid:o attname atttypid:o attstattarget:i attlen:i attnum:i attndims:i attcacheoff:i atttypmod:i
 attbyval:b attalign attstorage attcompression attnotnull:b atthasdef:b atthasmissing:b attidentity attgenerated
 attisdropped:b attislocal:b attinhcount:i attcollation:o attacl:a attoptions:a attfdwoptions:a attmissingval:a
pg_type oid:o typname typnamespace:o typowner:o typlen:i typbyval:b typtype typcategory typispreferred:b
 typisdefined:b typdelim typrelid:o typsubscript typelem:o typarray:o typinput typoutput typreceive:o typsend
 typmodin typmodout typanalyze typalign typstorage typnotnull:b typbasetype:o typtypmod:i typndims:i typcollation:o
 typdefaultbin typdefault typacl:a
pg_index indexrelid:o indrelid:o indnatts:i indnkeyatts:i indisunique:b indnullsnotdistinct:b indisprimary:b
 indisexclusion:b indimmediate:b indisclustered:b indisvalid:b indcheckxmin:b indisready:b indislive:b
 indisreplident:b indkey:n indcollation:n indclass:n indoption:n indexprs indpred
pg_constraint oid:o conname connamespace:o contype condeferrable:b condeferred:b convalidated:b conrelid:o contypid:o
 conindid:o conparentid:o confrelid:o confupdtype confdeltype confmatchtype conislocal:b coninhcount:i connoinherit:b
 conkey:n confkey:n conpfeqop:n conppeqop:n conffeqop:n confdelsetcols:n conexclop:n conbin
pg_proc oid:o proname pronamespace:o proowner:o prolang:o procost:f prorows:f provariadic:o prosupport prokind
 prosecdef:b proleakproof:b proisstrict:b proretset:b provolatile proparallel pronargs:i pronargdefaults:i
 prorettype:o proargtypes:n proallargtypes:n proargmodes:a proargnames:a proargdefaults protrftypes:n prosrc probin
 prosqlbody proconfig:a proacl:a
pg_policy oid:o polname polrelid:o polcmd polpermissive:b polroles:n polqual polwithcheck
pg_statistic_ext oid:o stxrelid:o stxname stxnamespace:o stxowner:o stxstattarget:i stxkeys:n stxkind:a stxexprs
pg_publication oid:o pubname pubowner:o puballtables:b pubinsert:b pubupdate:b pubdelete:b pubtruncate:b pubviaroot:b
pg_publication_rel oid:o prpubid:o prrelid:o prqual prattrs:n
pg_publication_namespace oid:o pnpubid:o pnnspid:o
pg_inherits inhrelid:o inhparent:o inhseqno:i inhdetachpending:b
pg_am oid:o amname amhandler amtype
pg_opclass oid:o opcmethod:o opcname opcnamespace:o opcowner:o opcfamily:o opcintype:o opcdefault:b opckeytype:o
pg_description objoid:o classoid:o objsubid:i description
pg_shdescription objoid:o classoid:o description
pg_collation oid:o collname collnamespace:o collowner:o collprovider collisdeterministic:b collencoding:i collcollate
 collctype colliculocale collversion
pg_attrdef oid:o adrelid:o adnum:i adbin
pg_enum oid:o enumtypid:o enumsortorder:f enumlabel
pg_range rngtypid:o rngsubtype:o rngmultitypid:o rngcollation:o rngsubopc:o rngcanonical rngsubdiff
pg_sequence seqrelid:o seqtypid:o seqstart:l seqincrement:l seqmax:l seqmin:l seqcache:l seqcycle:b
pg_depend classid:o objid:o objsubid:i refclassid:o refobjid:o refobjsubid:i deptype
pg_extension oid:o extname extowner:o extnamespace:o extrelocatable:b extversion extconfig:n extcondition:a
pg_available_extensions name default_version installed_version comment
pg_trigger oid:o tgrelid:o tgparentid:o tgname tgfoid:o tgtype:i tgenabled tgisinternal:b tgconstrrelid:o
 tgconstrindid:o tgconstraint:o tgdeferrable:b tginitdeferred:b tgnargs:i tgattr:n tgargs tgqual tgoldtable tgnewtable
pg_event_trigger oid:o evtname evtevent evtowner:o evtfoid:o evtenabled evttags:a
pg_rewrite oid:o rulename ev_class:o ev_type ev_enabled is_instead:b ev_qual ev_action
pg_language oid:o lanname lanowner:o lanispl:b lanpltrusted:b lanplcallfoid:i laninline:i lanvalidator:i lanacl:a
pg_foreign_server oid:o srvname srvowner:o srvfdw:o srvtype srvversion srvacl:a srvoptions:a
pg_foreign_table ftrelid:o ftserver:o ftoptions:a
pg_foreign_data_wrapper oid:o fdwname fdwowner:o fdwhandler:o fdwvalidator:o fdwacl:a fdwoptions:a
pg_partitioned_table partrelid:o partstrat partnatts:i partdefid:o partattrs:n partclass:n partcollation:n partexprs
pg_tablespace oid:o spcname spcowner:o spcacl:a spcoptions:a
pg_cast oid:o castsource:o casttarget:o castfunc:o castcontext castmethod
pg_operator oid:o oprname oprnamespace:o oprowner:o oprkind oprleft:o oprright:o oprresult:o oprcode
pg_aggregate aggfnoid:o aggkind aggnumdirectargs:i
pg_auth_members oid:o roleid:o member:o grantor:o admin_option:b
pg_db_role_setting setdatabase:o setrole:o setconfig:a
pg_conversion oid:o conname connamespace:o conowner:o conforencoding:i contoencoding:i conproc condefault:b
pg_default_acl oid:o defaclrole:o defaclnamespace:o defaclobjtype defaclacl:a
pg_ts_config oid:o cfgname cfgnamespace:o cfgowner:o cfgparser:o
pg_ts_parser oid:o prsname prsnamespace:o prsstart:o prstoken:o prsend:o prsheadline:o prslextype:o
pg_ts_template oid:o tmplname tmplnamespace:o tmplinit:o tmpllexize:o
pg_ts_dict oid:o dictname dictnamespace:o dictowner:o dicttemplate:o dictinitoption
pg_init_privs objoid:o classoid:o objsubid:i privtype initprivs:a
pg_transform oid:o trftype:o trflang:o trffromsql:o trftosql:o
pg_opfamily oid:o opfmethod:o opfname opfnamespace:o opfowner:o
pg_amop oid:o amopfamily:o
pg_amproc oid:o amprocfamily:o
pg_subscription oid:o subdbid:o subname subowner:o
pg_largeobject_metadata oid:o lomowner:o lomacl:a
pg_seclabels objoid:o classoid:o objsubid:i objtype objnamespace:o objname provider label
pg_shseclabel objoid:o classoid:o provider label
pg_prepared_xacts transaction:i gid prepared owner database
table_counts seq_scan:l seq_tup_read:l idx_scan:l idx_tup_fetch:l n_tup_ins:l n_tup_upd:l n_tup_del:l n_tup_hot_upd:l
 n_live_tup:l n_dead_tup:l n_mod_since_analyze:l n_ins_since_vacuum:l last_vacuum:t last_autovacuum:t last_analyze:t
 last_autoanalyze:t vacuum_count:l autovacuum_count:l analyze_count:l autoanalyze_count:l
io_counts heap_blks_read:l heap_blks_hit:l idx_blks_read:l idx_blks_hit:l toast_blks_read:l toast_blks_hit:l
 tidx_blks_read:l tidx_blks_hit:l
"""

# What the macros look up. The names of the columns must differ from those that a caller may pass.
HELPERS = """
titles titled:o short_title title
definitions defined:o texts:a
spellings spelled:o spelling printed stored_name spells_type:b
serials serial_table serial_column serial_name
zones zone_name
"""

# Views whose rows come with each query, in a variable of the same name (live_facts.py).
LIVE = """
pg_stat_activity datid:o datname pid:i leader_pid:i usesysid:o usename application_name client_addr client_hostname
 client_port:i backend_start:t xact_start:t query_start:t state_change:t wait_event_type wait_event state backend_xid
 backend_xmin query_id:l query backend_type node:i
pg_locks locktype database:o relation:o page:i tuple:i virtualxid transactionid classid:o objid:o objsubid:i
 virtualtransaction pid:i mode granted:b fastpath:b waitstart:t key
pg_settings name setting unit category short_desc context vartype source
databases database_oid:o database_name
sizes sized own_bytes:l indexes_bytes:l
"""

INFORMATION = """
routines specific_catalog specific_schema specific_name routine_catalog routine_schema routine_name routine_type
 data_type routine_definition external_language
parameters specific_catalog specific_schema specific_name ordinal_position:i parameter_mode parameter_name data_type
triggers trigger_catalog trigger_schema trigger_name event_manipulation event_object_catalog event_object_schema
 event_object_table action_statement action_timing
domains domain_catalog domain_schema domain_name data_type domain_default
element_types object_catalog object_schema object_name object_type collection_type_identifier data_type
column_privileges grantor grantee table_catalog table_schema table_name column_name privilege_type is_grantable
"""

VIEWS = """
pg.pg_database AS SELECT database_oid AS oid, database_name AS datname, CAST(10 AS UINTEGER) AS
  datdba, 6 AS encoding, 'c' AS datlocprovider, false AS datistemplate, true AS datallowconn, -1 AS datconnlimit, 0
  AS datfrozenxid, 0 AS datminmxid, 1663 AS dattablespace, 'C' AS datcollate, 'C' AS datctype, NULL AS daticulocale,
  NULL AS datcollversion, CAST(NULL AS VARCHAR[]) AS datacl FROM pg.databases;
pg.pg_authid AS SELECT CAST(10 AS UINTEGER) AS oid, getvariable('user') AS rolname, false AS rolsuper, true AS
  rolinherit, false AS rolcreaterole, false AS rolcreatedb, true AS rolcanlogin, false AS rolreplication, -1 AS
  rolconnlimit, '********' AS rolpassword, CAST(NULL AS TIMESTAMPTZ) AS rolvaliduntil, false AS rolbypassrls,
  CAST(NULL AS VARCHAR[]) AS rolconfig;
pg.pg_timezone_names AS SELECT name, abbrev, utc_offset, is_dst FROM system.main.pg_timezone_names() WHERE name IN
  (SELECT zone_name FROM pg.zones);
pg.pg_roles AS SELECT * FROM pg.pg_authid;
pg.pg_user AS SELECT rolname AS usename, oid AS usesysid, false AS usecreatedb, false AS usesuper, false AS userepl,
  false AS usebypassrls, rolpassword AS passwd, rolvaliduntil AS valuntil, rolconfig AS useconfig FROM pg.pg_authid;
pg.pg_group AS SELECT '' AS groname, 0 AS grosysid, CAST([] AS BIGINT[]) AS grolist WHERE false;
pg.user_classes AS SELECT c.*, nspname AS schemaname FROM pg.pg_class c JOIN pg.pg_namespace n ON n.oid = relnamespace
  WHERE relnamespace <> 11;
pg.pg_tables AS SELECT schemaname, relname AS tablename, getvariable('user') AS tableowner, CAST(NULL AS
  VARCHAR) AS tablespace, relhasindex AS hasindexes, false AS hasrules, false AS hastriggers, false AS rowsecurity
  FROM pg.user_classes WHERE relkind = 'r';
pg.pg_views AS SELECT schemaname, relname AS viewname, getvariable('user') AS viewowner, texts[1] AS definition
  FROM pg.user_classes JOIN pg.definitions ON defined = oid WHERE relkind = 'v';
pg.pg_matviews AS SELECT schemaname, relname AS matviewname, getvariable('user') AS matviewowner, NULL::VARCHAR AS
  tablespace, relhasindex AS hasindexes, relispopulated AS ispopulated, texts[1] AS definition
  FROM pg.user_classes JOIN pg.definitions ON defined = oid WHERE relkind = 'm';
info.views AS SELECT getvariable('database') AS table_catalog, schemaname AS table_schema, viewname AS table_name,
  definition AS view_definition, 'NONE' AS check_option, 'NO' AS is_updatable, 'NO' AS is_insertable_into
  FROM pg.pg_views;
pg.user_tables AS SELECT oid AS relid, schemaname, relname FROM pg.user_classes WHERE relkind = 'r';
pg.pg_statio_all_tables AS SELECT * FROM pg.user_tables LEFT JOIN pg.io_counts ON true;
pg.pg_statio_user_tables AS SELECT * FROM pg.pg_statio_all_tables;
pg.pg_stat_all_tables AS SELECT * FROM pg.user_tables LEFT JOIN pg.table_counts ON true;
pg.pg_stat_user_tables AS SELECT * FROM pg.pg_stat_all_tables;
pg.pg_sequences AS SELECT schemaname, relname AS sequencename, getvariable('user') AS sequenceowner,
  type_name(seqtypid) AS data_type, seqstart AS start_value, seqmin AS min_value, seqmax AS max_value, seqincrement AS
  increment_by, seqcycle AS cycle, seqcache AS cache_size FROM pg.pg_sequence JOIN pg.user_classes ON oid = seqrelid;
info.sequences AS SELECT getvariable('database') AS sequence_catalog, schemaname AS sequence_schema, sequencename AS
  sequence_name, data_type, start_value::VARCHAR AS start_value, min_value::VARCHAR AS minimum_value,
  max_value::VARCHAR AS maximum_value, increment_by::VARCHAR AS increment, 'NO' AS cycle_option FROM pg.pg_sequences
  ANTI JOIN (SELECT schemaname, relname AS sequencename FROM pg.pg_depend JOIN pg.user_classes ON oid = objid
  WHERE deptype = 'i') USING (schemaname, sequencename);
pg.pg_indexes AS SELECT schemaname, t.relname AS tablename, i.relname AS indexname, CAST(NULL AS VARCHAR)
  AS tablespace, pg_get_indexdef(indexrelid) AS indexdef FROM pg.pg_index JOIN pg.pg_class i ON i.oid = indexrelid
  JOIN pg.user_classes t ON t.oid = indrelid;
pg.constraints AS SELECT getvariable('database') AS constraint_catalog, schemaname AS constraint_schema, conname AS
  constraint_name, getvariable('database') AS table_catalog, schemaname AS table_schema, relname AS table_name, c.*
  FROM pg.pg_constraint c JOIN pg.user_classes t ON t.oid = conrelid;
info.table_constraints AS SELECT COLUMNS('^(constraint|table)_'), CASE contype WHEN 'p' THEN 'PRIMARY KEY' WHEN 'u'
  THEN 'UNIQUE' WHEN 'f' THEN 'FOREIGN KEY' ELSE 'CHECK' END AS constraint_type, if(condeferrable, 'YES', 'NO') AS
  is_deferrable, if(condeferred, 'YES', 'NO') AS initially_deferred, 'YES' AS enforced, CASE contype WHEN 'u' THEN
  'YES' END AS nulls_distinct FROM pg.constraints;
info.key_column_usage AS SELECT COLUMNS('^(constraint|table)_'), attname AS column_name, list_position(conkey, attnum)
  AS ordinal_position, CASE contype WHEN 'f' THEN list_position(conkey, attnum) END AS position_in_unique_constraint
  FROM pg.constraints JOIN pg.pg_attribute ON attrelid = conrelid AND contains(conkey, attnum) WHERE contype <> 'c';
info.constraint_column_usage AS SELECT table_catalog, schemaname AS table_schema, relname AS table_name, attname AS
  column_name, COLUMNS('^constraint_') FROM pg.constraints
  JOIN pg.user_classes t ON t.oid = if(contype = 'f', confrelid, conrelid)
  JOIN pg.pg_attribute ON attrelid = t.oid AND contains(if(contype = 'f', confkey, conkey), attnum);
info.referential_constraints AS SELECT COLUMNS('^constraint_'), table_catalog AS unique_constraint_catalog,
  (SELECT min(schemaname) FROM pg.user_classes p WHERE p.oid = c.confrelid) AS unique_constraint_schema,
  (SELECT min(u.conname) FROM pg.pg_constraint u WHERE u.conrelid =
  c.confrelid AND u.conkey = c.confkey AND u.contype IN ('p', 'u')) AS unique_constraint_name, 'NONE' AS match_option,
  action_name(confupdtype) AS update_rule, action_name(confdeltype) AS
  delete_rule FROM pg.constraints c WHERE contype = 'f';
info.check_constraints AS SELECT COLUMNS('^constraint_'), conbin AS check_clause FROM pg.constraints WHERE contype =
  'c';
pg.pg_stat_database AS SELECT oid AS datid, datname, coalesce(from_json(getvariable('session_counts')::VARCHAR,
  '"MAP(VARCHAR, INTEGER)"')[datname], 0) AS numbackends FROM pg.pg_database;
info.schemata AS SELECT getvariable('database') AS catalog_name, nspname AS schema_name, getvariable('user') AS
  schema_owner, CAST(NULL AS VARCHAR) AS default_character_set_catalog, CAST(NULL AS VARCHAR) AS
  default_character_set_schema, CAST(NULL AS VARCHAR) AS default_character_set_name, CAST(NULL AS VARCHAR) AS
  sql_path FROM pg.pg_namespace;
info.tables AS SELECT getvariable('database') AS table_catalog, schemaname AS table_schema, relname AS table_name,
  if(relkind = 'v', 'VIEW', 'BASE TABLE') AS table_type,
  CAST(NULL AS VARCHAR) AS self_referencing_column_name, CAST(NULL AS VARCHAR) AS
  reference_generation, CAST(NULL AS VARCHAR) AS user_defined_type_catalog, CAST(NULL AS VARCHAR) AS
  user_defined_type_schema, CAST(NULL AS VARCHAR) AS user_defined_type_name, 'NO' AS is_insertable_into, 'NO' AS
  is_typed, CAST(NULL AS VARCHAR) AS commit_action FROM pg.user_classes WHERE relkind IN ('r', 'v');
info.columns AS SELECT getvariable('database') AS table_catalog, schemaname AS table_schema, relname AS table_name,
  attname AS column_name, attnum AS ordinal_position, if(attgenerated = '', adbin, NULL) AS column_default,
  if(attnotnull, 'NO', 'YES') AS is_nullable,
  CASE WHEN typelem > 0 THEN 'ARRAY' WHEN typtype = 'e' THEN 'USER-DEFINED' ELSE title END AS data_type,
  CASE WHEN typcategory = 'S' THEN nullif(atttypmod, -1) - 4 END AS character_maximum_length,
  CASE typcategory WHEN 'S' THEN coalesce(4 * character_maximum_length, 1 << 30) END AS character_octet_length,
  CASE atttypid WHEN 21 THEN 16 WHEN 23 THEN 32 WHEN 20 THEN 64 WHEN 700 THEN 24 WHEN 701 THEN 53
    WHEN 1700 THEN nullif(atttypmod, -1) >> 16 END AS numeric_precision,
  CASE WHEN atttypid = 1700 THEN 10 WHEN typcategory = 'N' THEN 2 END AS numeric_precision_radix,
  CASE WHEN atttypid IN (21, 23, 20) THEN 0 WHEN atttypid = 1700 THEN (nullif(atttypmod, -1) & 65535) - 4 END
    AS numeric_scale,
  CASE WHEN atttypid = 1082 THEN 0 WHEN typcategory IN ('D', 'T') THEN if(atttypmod < 0, 6, atttypmod & 7) END
    AS datetime_precision,
  NULL::VARCHAR AS interval_type, NULL::INTEGER AS interval_precision, NULL::VARCHAR AS character_set_catalog,
  NULL::VARCHAR AS character_set_schema, NULL::VARCHAR AS character_set_name, NULL::VARCHAR AS collation_catalog,
  NULL::VARCHAR AS collation_schema, NULL::VARCHAR AS collation_name, NULL::VARCHAR AS domain_catalog,
  NULL::VARCHAR AS domain_schema, NULL::VARCHAR AS domain_name, getvariable('database') AS udt_catalog,
  nspname AS udt_schema, typname AS udt_name, NULL::VARCHAR AS scope_catalog,
  NULL::VARCHAR AS scope_schema, NULL::VARCHAR AS scope_name, NULL::INTEGER AS maximum_cardinality,
  attnum::VARCHAR AS dtd_identifier, 'NO' AS is_self_referencing, if(attidentity = '', 'NO', 'YES') AS is_identity,
  CASE attidentity WHEN 'a' THEN 'ALWAYS' WHEN 'd' THEN 'BY DEFAULT' END AS identity_generation,
  seqstart::VARCHAR AS identity_start, seqincrement::VARCHAR AS identity_increment,
  seqmax::VARCHAR AS identity_maximum, seqmin::VARCHAR AS identity_minimum, 'NO' AS identity_cycle,
  if(attgenerated = '', 'NEVER', 'ALWAYS') AS is_generated,
  if(attgenerated = '', NULL, adbin) AS generation_expression,
  if(relkind = 'v' OR contains(reloptions, 'type=series'), 'NO', 'YES') AS is_updatable
  FROM pg.pg_attribute JOIN pg.user_classes c ON attrelid = c.oid JOIN pg.pg_type t ON t.oid = atttypid
  JOIN pg.pg_namespace n ON n.oid = typnamespace
  JOIN pg.titles ON titled = atttypid LEFT JOIN pg.pg_attrdef ON adrelid = attrelid AND adnum = attnum
  LEFT JOIN pg.pg_depend ON refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i'
  LEFT JOIN pg.pg_sequence ON seqrelid = objid WHERE relkind <> 'm' ORDER BY attrelid, attnum;
info.table_privileges AS SELECT getvariable('user') AS grantor, getvariable('user') AS grantee, table_catalog,
  table_schema, table_name, unnest(privileges_on(oid)) AS privilege_type, 'NO' AS is_grantable, 'YES' AS with_hierarchy
  FROM info.tables JOIN pg.user_classes ON relname = table_name AND schemaname = table_schema;
info.role_table_grants AS SELECT * FROM info.table_privileges
"""

MACROS = """
last_name(x) AS CASE WHEN lower(trim(regexp_extract(x::VARCHAR, '("[^"]*"|[^."]+)[.](("[^"]*")+|[^."]+)$', 1), '" '))
  IN ('', 'public', 'pg_catalog', 'information_schema')
  THEN lower(replace(trim(regexp_extract(x::VARCHAR, '("[^"]*")+$|[^."]+$'), '"'), '""', '"')) END;
parse_ident(x) AS list_transform(regexp_extract_all(x, '"(?:[^"]|"")*"|[^[:space:]."]+'),
  lambda part: CASE WHEN part[1] = '"' THEN replace(part[2:-2], '""', '"') ELSE lower(part) END);
full_name(x) AS lower(array_to_string(parse_ident(x::VARCHAR), '.'));
action_name(x) AS CASE x WHEN 'r' THEN 'RESTRICT' WHEN 'c' THEN 'CASCADE' WHEN 'n' THEN 'SET NULL' WHEN 'd' THEN
  'SET DEFAULT' ELSE 'NO ACTION' END;
version() AS 'PostgreSQL 15.0 (nodedb-node)';
current_database() AS getvariable('database');
current_catalog() AS getvariable('database');
current_user() AS getvariable('user');
session_user() AS getvariable('user');
user() AS getvariable('user');
current_role() AS getvariable('user');
current_schemas(x) AS list_concat(CASE WHEN x THEN ['pg_catalog'] ELSE [] END,
  from_json(getvariable('schemas')::VARCHAR, '["VARCHAR"]'));
first_schema() AS json_extract_string(getvariable('schemas')::VARCHAR, '/0');
current_schema() AS first_schema();
setting_of(x) AS CASE lower(x) WHEN 'timezone' THEN getvariable('zone') ELSE
  coalesce(json_extract_string(getvariable('settings'), '/' || lower(x)), CASE lower(x) WHEN 'jit' THEN 'off' END) END;
required_setting(x) AS CASE WHEN x IS NULL OR setting_of(x) IS NOT NULL THEN setting_of(x) ELSE
  error('SQLSTATE 42704: unrecognized configuration parameter "' || x || '"') END;
current_setting(x) AS required_setting(x), (x, missing) AS CASE WHEN missing THEN setting_of(x) ELSE
  required_setting(x) END;
set_config(name, value, local) AS CASE WHEN lower(name) = 'jit' OR value = setting_of(name) THEN value ELSE
  error('use SET to change ' || name) END;
pg_get_userbyid(x) AS getvariable('user');
pg_table_is_visible(x) AS NOT list_contains(shadowed(), x::UINTEGER);
pg_type_is_visible(x) AS pg_table_is_visible(x);
pg_function_is_visible(x) AS true;
pg_collation_is_visible(x) AS true;
pg_opclass_is_visible(x) AS true;
pg_get_partkeydef(x) AS NULL;
pg_relation_is_publishable(x) AS false;
pg_get_expr(a, b) AS nullif(a, ''), (a, b, c) AS nullif(a, '');
col_description(a, b) AS (SELECT min(said) FROM pg.pg_description d(about, _, part, said) WHERE about = a AND part = b);
obj_description(a) AS col_description(a, 0), (a, b) AS col_description(a, 0);
shobj_description(a, b) AS CAST(NULL AS VARCHAR);
definition(a, n) AS (SELECT min(texts) FROM pg.definitions WHERE defined = a)[n + 1];
pg_get_constraintdef(a) AS definition(a, 0), (a, b) AS definition(a, 0);
pg_get_indexdef(a) AS definition(a, 0), (a, b, c) AS definition(a, b);
pg_partition_ancestors(x) AS CAST(NULL AS UINTEGER);
pg_partition_ancestors(x) AS TABLE SELECT CAST(NULL AS UINTEGER) AS relid, 0 AS depth WHERE false;
pg_get_functiondef(a) AS CAST(NULL AS VARCHAR);
pg_get_function_sqlbody(a) AS CAST(NULL AS VARCHAR);
pg_get_function_result(a) AS CAST(NULL AS VARCHAR);
pg_get_function_arguments(a) AS CAST(NULL AS VARCHAR);
pg_get_function_identity_arguments(a) AS CAST(NULL AS VARCHAR);
pg_get_triggerdef(a) AS CAST(NULL AS VARCHAR), (a, b) AS CAST(NULL AS VARCHAR);
pg_get_ruledef(a) AS CAST(NULL AS VARCHAR), (a, b) AS CAST(NULL AS VARCHAR);
pg_get_statisticsobjdef_columns(x) AS CAST(NULL AS VARCHAR);
pg_get_serial_sequence(a, b) AS (SELECT min(serial_name) FROM pg.serials WHERE serial_column = b AND
  serial_table = full_name(a));
acldefault(kind, owner) AS CAST(NULL AS VARCHAR[]);
pg_options_to_table(x) AS TABLE SELECT split_part(one, '=', 1) AS option_name, one[strpos(one, '=') + 1:] AS
  option_value FROM unnest(x) options(one);
pg_encoding_to_char(x) AS 'UTF8';
pg_char_to_encoding(x) AS 6;
pg_tablespace_location(x) AS '';
fact(variable, field) AS json_extract_string(getvariable(variable)::VARCHAR, '/' || field)::VARCHAR;
pg_backend_pid() AS fact('connection', 'pid')::INTEGER;
pg_blocking_pids(x) AS CASE WHEN x IS NOT NULL THEN coalesce(from_json(getvariable('blockers')::VARCHAR,
  '"MAP(INTEGER, INTEGER[])"')[x::INTEGER], []) END::INTEGER[];
pg_is_in_recovery() AS fact('node', 'is_mirror')::BOOLEAN;
pg_is_wal_replay_paused() AS false;
pg_postmaster_start_time() AS to_timestamp(fact('node', 'started_ms')::DOUBLE / 1000);
pg_export_snapshot() AS error('SQLSTATE 0A000: pg_export_snapshot is not supported: run pg_dump without --jobs');
pg_my_temp_schema() AS 0;
pg_is_other_temp_schema(x) AS false;
inet_server_addr() AS fact('connection', 'server_host');
inet_server_port() AS fact('connection', 'server_port')::INTEGER;
inet_client_addr() AS fact('connection', 'client_host');
inet_client_port() AS fact('connection', 'client_port')::INTEGER;
txid_current() AS getvariable('transaction_id')::BIGINT;
array_lower(a, n) AS CASE WHEN len(a) > 0 THEN 1 END;
array_upper(a, n) AS CASE WHEN len(a) > 0 THEN len(a) END;
_pg_expandarray(a) AS unnest(list_transform(a, lambda value, place: {'x': value, 'n': place}));
pg_get_keywords() AS TABLE SELECT keyword_name AS word, upper(keyword_category[1]) AS catcode, keyword_category AS
  catdesc FROM duckdb_keywords();
quote_ident(x) AS CASE WHEN regexp_full_match(x, '[a-z_][a-z0-9_$]*') THEN x ELSE '"' || replace(x, '"', '""') ||
  '"' END;
quote_literal(x) AS CASE WHEN contains(x, chr(92)) THEN 'E''' ELSE '''' END ||
  replace(replace(x, '''', ''''''), chr(92), chr(92) || chr(92)) || '''';
regclass(x) AS coalesce(TRY_CAST(x AS UINTEGER), (SELECT min(spelled) FROM pg.spellings
  WHERE spelling = full_name(x) AND NOT spells_type));
pg_get_viewdef(a) AS definition(regclass(a), 0), (a, b) AS definition(regclass(a), 0);
class_name(x) AS coalesce((SELECT min(printed) FROM pg.spellings WHERE spelled = x), x::VARCHAR);
regtype(x) AS coalesce(TRY_CAST(x AS UINTEGER), (SELECT min(titled) FROM pg.titles
  WHERE last_name(x) IN (title, lower(short_title)) AND titled < 16384), (SELECT min(spelled) FROM pg.spellings
  WHERE spelling = full_name(x) AND spells_type));
type_name(x) AS coalesce((SELECT min(title) FROM pg.titles WHERE titled = x), x::VARCHAR);
regnamespace(x) AS coalesce(TRY_CAST(x AS UINTEGER), (SELECT min(_id) FROM pg.pg_namespace _(_id, _name)
  WHERE lower(_name) = full_name(x)));
namespace_name(x) AS coalesce((SELECT min(_name) FROM pg.pg_namespace _(_id, _name) WHERE _id = x), x::VARCHAR);
stored_bytes(x, of_rows, of_indexes) AS (SELECT max(coalesce(own_bytes * of_rows + indexes_bytes * of_indexes, 0)) FROM
  pg.spellings LEFT JOIN pg.sizes ON sized = stored_name
  WHERE spelled = TRY_CAST(x AS UINTEGER) OR spelling = full_name(x))::BIGINT;
pg_total_relation_size(x) AS stored_bytes(x, 1, 1);
pg_relation_size(x) AS stored_bytes(x, 1, 0), (x, fork) AS stored_bytes(x, 1, 0) * (fork = 'main')::INTEGER;
pg_table_size(x) AS stored_bytes(x, 1, 0);
pg_indexes_size(x) AS stored_bytes(x, 0, 1);
pg_database_size(x) AS CASE WHEN x::VARCHAR IN (getvariable('database'), getvariable('database_oid'))
  THEN getvariable('database_bytes')::BIGINT END;
pg_size_pretty(x) AS pretty_size(x::BIGINT);
is_own_role(x) AS x::VARCHAR IN ('10', getvariable('user'));
for_role(x, answer) AS CASE WHEN is_own_role(x) THEN answer WHEN x::VARCHAR = 'public' THEN false WHEN x IS NOT NULL
  THEN error('SQLSTATE 0A000: the catalog has only the privileges of the current user') END;
includes_privilege(held, wanted) AS list_has_any(held, string_split(upper(replace(wanted, ' ', '')), ','));
privileges_on(x) AS CASE WHEN x < 16384 THEN ['SELECT'] ELSE
  from_json(coalesce(fact('rights', x - x % 2048), '[]'), '["VARCHAR"]') END;
has_privilege_on(x, wanted) AS includes_privilege(privileges_on(regclass(x)), wanted);
has_table_privilege(a, b) AS has_privilege_on(a, b), (u, a, b) AS for_role(u, has_privilege_on(a, b));
has_column_privilege(a, c, b) AS has_privilege_on(a, b), (u, a, c, b) AS for_role(u, has_privilege_on(a, b));
has_any_column_privilege(a, b) AS has_privilege_on(a, b), (u, a, b) AS for_role(u, has_privilege_on(a, b));
may_use_sequence(x, wanted) AS has_privilege_on(x, replace(upper(wanted), 'USAGE', 'INSERT'));
has_sequence_privilege(a, b) AS may_use_sequence(a, b), (u, a, b) AS for_role(u, may_use_sequence(a, b));
may_use_schema(x, wanted) AS includes_privilege(CASE WHEN
  full_name(x) NOT IN ('pg_catalog', '11', 'information_schema', '13000') AND
  getvariable('may_create')::BOOLEAN THEN ['USAGE', 'CREATE'] ELSE ['USAGE'] END, wanted);
has_schema_privilege(a, b) AS may_use_schema(a, b), (u, a, b) AS for_role(u, may_use_schema(a, b));
has_database_privilege(a, b) AS includes_privilege(['CONNECT'], b), (u, a, b) AS for_role(u,
  includes_privilege(['CONNECT'], b));
has_function_privilege(a, b) AS includes_privilege(['EXECUTE'], b), (u, a, b) AS includes_privilege(['EXECUTE'], b);
has_type_privilege(a, b) AS includes_privilege(['USAGE'], b), (u, a, b) AS includes_privilege(['USAGE'], b);
pg_has_role(a, b) AS is_own_role(a), (u, a, b) AS for_role(u, is_own_role(a));
type_modifier(t, m) AS CASE WHEN coalesce(m, -1) < 0 THEN '' WHEN t IN (1042, 1043, 1014, 1015) THEN '(' || m - 4 || ')'
  WHEN t IN (1700, 1231) THEN '(' || (m >> 16) || ',' || (m & 65535) - 4 || ')' ELSE '(' || (m & 7) || ')' END;
format_type(t, m) AS regexp_replace(type_name(t), '( with(out)? time zone)?(\\[])?$', type_modifier(t, m) || '\\0')
"""


def parse_table_listing(text: str) -> dict[str, dict[str, str]]:
    """Parses a listing above into column types, by table and column."""
    found = {}
    for name, *columns in map(str.split, text.strip().replace("\n ", " ").splitlines()):
        parts = [column.partition(":") for column in columns]
        found[name] = {column: KINDS[kind] for column, _, kind in parts}
    return found
