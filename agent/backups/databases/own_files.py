"""Which files in its data directory each database has, and a dump therefore replaces. Pure."""

from collections.abc import Mapping

import msgspec

from shoal.model.volumes.snapshot_content import DumpFormat


class OwnFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The files of one kind of database. Patterns are the shell's, separated by spaces.

    Attributes:
        names: match the entries of the data directory that a dump stands for.
        contents: so does a subdirectory that has one of these.
        settings: the image creates these too, but a restore prefers those of the backup.
        written_from: for some of `settings`, the variable that decides their content.
        starts_empty: the image creates a database only in an empty directory.
        loads_with_settings: a dump may need `settings`, as for a library that they load.
    """

    names: str
    contents: str = ""
    settings: str = ""
    written_from: Mapping[str, str] = {}
    starts_empty: bool = False
    loads_with_settings: bool = False


OWN_FILES: Mapping[DumpFormat, OwnFiles] = {
    DumpFormat.POSTGRES: OwnFiles(
        names="""PG_VERSION base global pg_clog pg_commit_ts pg_dynshmem pg_logical pg_multixact
            pg_notify pg_replslot pg_serial pg_snapshots pg_stat pg_stat_tmp pg_subtrans
            pg_tblspc pg_twophase pg_wal pg_xact pg_xlog postmaster.opts postmaster.pid
            current_logfiles backup_label* backup_manifest tablespace_map* recovery.conf
            recovery.signal standby.signal autoprewarm.blocks*""",
        settings="postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf",
        written_from={"pg_hba.conf": "POSTGRES_HOST_AUTH_METHOD"},
        starts_empty=True,
        loads_with_settings=True,
    ),
    DumpFormat.MYSQL: OwnFiles(
        names="""mysql sys performance_schema *.ibd *.ibu ibdata* ibtmp* ib_logfile* undo_[0-9]*
            undo[0-9]* ib_buffer_pool #* .rocksdb aria_log* ddl_recovery*.log tc.log auto.cnf
            *.[0-9][0-9][0-9][0-9][0-9][0-9] *.[0-9][0-9][0-9][0-9][0-9][0-9].idx *.index
            *-bin.state *master*.info relay-log*.info mysql_upgrade_* mariadb_upgrade_info
            galera.cache grastate.dat gvwstate.dat *.pid *.sock *.sock.lock
            .my-healthcheck.cnf""",
        contents="db.opt *.frm *.ibd *.sdi",
        settings="*.pem",
        starts_empty=True,
    ),
    DumpFormat.MONGODB: OwnFiles(
        names="""WiredTiger* *.wt journal diagnostic.data mongod.lock storage.bson _tmp
            _repair_incomplete rollback""",
        contents="*.wt collection index",
    ),
    DumpFormat.REDIS: OwnFiles(names="dump.rdb temp-*.rdb *.aof appendonlydir"),
}
REDIS_FILES = "*.rdb *.aof appendonlydir"
"""Also matches a file that the server was told to name otherwise, and a user's copy."""
