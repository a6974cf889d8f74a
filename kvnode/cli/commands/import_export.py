"""``kvnode kv export`` and ``import``: move keys to and from common configuration file formats."""

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from typing import Annotated, Any

import typer

from kvnode.cli.archives.age_keys import IdentityFiles, IdentityOption
from kvnode.cli.cluster.clients import fetch
from kvnode.cli.commands.kv import consistency
from kvnode.cli.connection import ClusterAccess, Stale
from kvnode.cli.formatting import counted_keys
from kvnode.cli.hints import collecting_hints, hint, warn
from kvnode.cli.inputs import path
from kvnode.cli.keys.bulk import kept_keys, read_all, read_as_of, write_all
from kvnode.cli.keys.drift import with_authors
from kvnode.cli.keys.effects import DryRun, require_dry_run, with_effect
from kvnode.cli.keys.file_items import read_inputs
from kvnode.cli.keys.masking import NO_VALUES, ShowValues
from kvnode.cli.keys.moments import call_on_history, moment_option
from kvnode.cli.keys.plans import (
    DIFFERENT,
    HIDDEN_KEYS_STAY,
    INCOMPLETE,
    Choice,
    apply_plan,
    check_plan,
    exit_if_incomplete,
    omissions,
    print_dry_run,
    print_omissions,
    print_reverted,
    print_saved,
    undo_of_applied,
)
from kvnode.cli.keys.sources import (
    Location,
    OtherCredentials,
    TtlKeys,
    file_source,
    has_full_names,
    read_archive,
    read_location,
    stream_archive,
    with_cluster_marks,
)
from kvnode.cli.keys.undo_hint import command_line, common_folder, undo_of
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    fail,
    finish,
    print_message,
)
from kvnode.cli.progress import progress
from kvnode.cli.watching.prefixes import narrow_to_folder, relative_items, resolve_prefix
from kvnode.client import Applied, KvnodeClient, KVPair, Plan, Source
from kvnode.client.client import Consistency
from kvnode.client.planning.planner import plan_overwrite
from kvnode.client.planning.saved import remove_plan
from kvnode.client.promoting import check_quotas, save_plan
from kvnode.client.routes import kv_path
from kvnode.client.run_markers import is_run_marker
from kvnode.common.formats import FileFormat, Item, write
from kvnode.common.formats.consul import Export, dump_pieces, unknown_ttls
from kvnode.common.formats.conversion import TREE_FORMATS, export_warnings
from kvnode.common.formats.names import is_addressable
from kvnode.common.formats.options import IniDialect, ReadOptions, Variables
from kvnode.common.formats.trees import combine, list_keys
from kvnode.common.limits import text_bytes
from kvnode.common.sensitive import NO_MARKS, Marks
from kvnode.errors import BadRequest, RemoteProtocolError

Prune = Annotated[
    bool,
    typer.Option("--prune", help="Delete the keys under the prefix that are not in the input."),
]
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Go on despite doubts, such as old items of a list, or a change too large to undo.",
    ),
]


def export(
    cluster: ClusterAccess,
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    form: Annotated[
        FileFormat,
        typer.Option(
            "--format", help="Output format. All formats except consul strip PREFIX from the keys."
        ),
    ] = FileFormat.consul,
    typed: Annotated[
        bool,
        typer.Option(
            "--typed", help="Write numbers and booleans without quotes, in json, yaml and toml."
        ),
    ] = False,
    no_lists: Annotated[
        bool,
        typer.Option(
            "--no-lists", help="Write keys that are numbered from 0 as a mapping, not as a list."
        ),
    ] = False,
    as_of: Annotated[Any, moment_option("--as-of", "Export an earlier state")] = None,
    snapshot: Annotated[
        str,
        typer.Option(
            "--snapshot",
            metavar="ARCHIVE",
            help="Export from a snapshot archive, without a cluster: a file, - for stdin, or s3://….",
        ),
    ] = "",
    identity: IdentityOption = None,
    stale: Stale = False,
) -> None:
    """Export keys and values, in the JSON format of consul kv export or in another format.

    In the default format, values are in base64. To edit an export, use --format yaml.

    The export is a point-in-time view. The command fails if the format cannot represent a key or value
    exactly. Only the default format includes TTLs and empty folders. Sessions and locks are not exported;
    use kvnode snapshot save for a full backup. To write a directory, use kvnode sync --once. --as-of fails
    if the history lacks a key.

    Examples: kvnode kv export app/ > app.json · kvnode kv export --format yaml app/ > app.yaml ·
    kvnode kv export --format configmap app/ | kubectl apply -f - ·
    kvnode kv export app/ --as-of 1h · kvnode kv export app/ --snapshot backup.snap
    """
    if typed and form not in TREE_FORMATS:
        fail("--typed requires --format json, yaml or toml", code=2)
    mode = consistency(stale)
    if sum((as_of is not None, bool(snapshot), stale)) > 1:
        fail("--as-of, --snapshot and --stale are mutually exclusive", code=2)
    literal = prefix if form is FileFormat.consul else prefix.lstrip("/")
    earlier: Sequence[KVPair] | None = None
    if snapshot and form is FileFormat.consul:
        _export_pairs(prefix, stream_archive(snapshot, literal, IdentityFiles(identity)))
        return
    if snapshot:
        earlier = list(read_archive(snapshot, literal, IdentityFiles(identity)).pairs.values())
    elif as_of is not None:
        earlier = call_on_history(cluster, literal, lambda kv: read_as_of(kv, literal, as_of))
    if form is FileFormat.consul:
        if earlier is None:
            _export_pairs(prefix, cluster.call(lambda kv: read_all(kv, prefix, mode)))
        else:
            _export_pairs(prefix, earlier)
        return
    try:
        if earlier is None:
            folder, pairs = cluster.call(lambda kv: _read_folder(kv, prefix, mode))
        else:
            folder = narrow_to_folder(literal, earlier)
            pairs = [p for p in earlier if p.key.startswith(folder)]
        items = relative_items(folder, pairs)
        if not items:
            fail(f"no keys under {prefix!r}")
        name = prefix.strip("/").rpartition("/")[2]
        with progress("converting"):
            content = write(items, form, name=name, typed=typed, lists=not no_lists)
        emit(content)
    except ValueError as error:
        fail(str(error))
    for warning in export_warnings(items, form):
        print_message(warning)
    expiring = {pair.key for pair in pairs if pair.ttl}
    if count := sum(folder + item.key in expiring for item in items):
        with collecting_hints(in_json=True):  # with 2>&1, the warning would corrupt the export
            warn(
                f"this format has no TTLs, so importing it makes {counted_keys(count)} permanent; "
                "the default format keeps them"
            )


async def _read_folder(
    kv: KvnodeClient, given: str, mode: Consistency
) -> tuple[str, Sequence[KVPair]]:
    prefix = await resolve_prefix(kv, given, mode)
    return prefix, await read_all(kv, prefix, mode)


def _export_pairs(prefix: str, pairs: Iterable[KVPair]) -> None:
    """Write Consul's format. As in Consul the prefix is literal, so that a backup loses no keys."""
    counts: Counter[str] = Counter()

    def items() -> Iterator[Item]:
        for pair in pairs:
            if is_run_marker(pair):
                continue
            name = pair.key.encode(errors="surrogateescape").decode(errors="replace")
            counts["inside" if pair.key.startswith(f"{prefix}/") else "outside"] += 1
            counts["renamed"] += "\ufffd" in name
            yield Item(name, pair.value, pair.flags, pair.ttl)

    for piece in dump_pieces(items()):
        emit(piece)
    if prefix[-1:] != "/" and counts["inside"] and counts["outside"]:
        print_message(
            f"keys outside {prefix}/ are included: {counts['outside']}; add the slash to omit them"
        )
    if renamed := counts["renamed"]:
        print_message(
            f"keys that are not valid UTF-8 were renamed in the JSON: {renamed}; see kvnode "
            "snapshot save"
        )


def import_(
    cluster: ClusterAccess,
    data: Annotated[
        list[str] | None,
        typer.Argument(
            help="Files, directories, key=value pairs or inline JSON. Default: - (stdin)."
        ),
    ] = None,
    prefix: Annotated[str, typer.Option("--prefix", help="Prefix to add to every key.")] = "",
    form: Annotated[
        FileFormat | None,
        typer.Option(
            "--format", help="Input format. Default: detected from the file name and content."
        ),
    ] = None,
    document: Annotated[
        str,
        typer.Option(
            "--document",
            help="Documents of a YAML or .properties file to merge, in order: 2, 1,3 or all.",
        ),
    ] = "",
    variables: Annotated[
        Variables | None,
        typer.Option(
            "--variables",
            help="Keep $NAME in a .env file as written, or expand it from earlier lines, earlier "
            "layers and the environment.",
        ),
    ] = None,
    ini_dialect: Annotated[
        IniDialect | None,
        typer.Option(
            "--ini-dialect",
            help="python: values are literal, and indented lines continue them. php: quotes and "
            "inline comments are removed, and indentation is ignored.",
        ),
    ] = None,
    source: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="SOURCE",
            help="Import the difference to a source of kvnode kv diff, with its TTLs, instead of DATA.",
        ),
    ] = "",
    dry_run: DryRun = False,
    show_values: ShowValues = NO_VALUES,
    out: Annotated[
        str | None,
        typer.Option(
            "--out",
            metavar="FILE",
            help="Save the plan for kvnode kv apply. Implies --dry-run. The file contains the new "
            "values, so only its owner can read it.",
        ),
    ] = None,
    check: Annotated[
        bool,
        typer.Option(
            "--check",
            help="Like --dry-run, but exit with 4 if the keys differ from the input, and with 3 if "
            "that is not known.",
        ),
    ] = False,
    prune: Prune = False,
    exclude: Annotated[
        list[str] | None,
        typer.Option(
            "--exclude",
            metavar="NAME",
            help="Subfolder, key or pattern to leave alone, such as db/host or '*.key'. Repeatable.",
        ),
    ] = None,
    whole_store: Annotated[
        bool,
        typer.Option(
            "--all", help="Allow --from with --prune to cover all keys, without a prefix."
        ),
    ] = False,
    ttl_keys: Annotated[
        TtlKeys,
        typer.Option(
            "--ttl-keys",
            help="What happens to keys that have a TTL, which Consul cannot store: keep the "
            "TTL, omit the keys as if they had expired, or make them permanent.",
        ),
    ] = TtlKeys.keep,
    force: Force = False,
    identity: IdentityOption = None,
    *,
    other: OtherCredentials,
    output: OutputOption = Output.text,
) -> None:
    """Import keys from an export, a directory or a configuration file. Other keys are left unchanged.

    Reads .env, .properties, .ini, YAML, TOML, JSON, ConfigMaps, Secrets and Consul exports. Nested
    names are joined with slashes. All input is validated first, and then written in one transaction if
    it fits. Otherwise the command warns and writes the keys in batches, so a failure, such as a full
    quota, leaves a partial import.

    --prune, --exclude and --from write only what differs, atomically up to 5,000 keys, and print the
    command that undoes it. They skip locks and keys that a session holds, and delete only keys that
    the input is known not to have. --from exits with 3 if it has skipped anything.

    A plan marks drift: the changes since the last kvnode kv apply or --prune that it would revert.

    Examples: kvnode kv import @app.json · kvnode kv import --prefix app/ settings.yaml color=red ·
    kvnode kv import --prefix app/ --prune --dry-run ./config · consul kv export app/ | kvnode kv import ·
    kvnode kv import --from @backup.snap#shop/ --prune ·
    kvnode kv import --prefix app/ --prune --out app.plan base.yaml prod.yaml
    """
    if out in ("", "-"):  # an unset variable must not turn a plan into an import
        fail("--out needs a file name, such as app.plan", code=2)
    out = out or ""
    if out:
        try:  # first, so that no failure leaves an earlier plan to be applied
            remove_plan(path(out))
        except OSError as error:
            fail(f"cannot write {out}: {error.strerror}", code=2)
    dry_run = dry_run or check
    require_dry_run(dry_run=dry_run or bool(out), show_values=show_values)
    job = Import(
        cluster,
        output,
        prune=prune,
        exclude=exclude or (),
        force=force,
        dry_run=dry_run,
        values=show_values,
        out=out,
        check=check,
        ttl_keys=ttl_keys,
    )
    if source:
        if data or form or document or variables or ini_dialect:
            fail("--from cannot be combined with DATA or with options for file formats", code=2)
        location = Location.parse(source)
        prefix = f"{prefix.rstrip('/')}/" if prefix else location.prefix
        if whole_store and (prefix or not prune):
            fail("--all requires --prune, and cannot be combined with a prefix", code=2)
        keys = ttl_keys.apply(read_location(cluster, location, other, IdentityFiles(identity)))
        if location.origin and prefix != location.prefix:
            keys = with_cluster_marks(cluster, keys, location.prefix)
        origin = location.origin if has_full_names(keys) and not location.prefix else ""
        if whole_store:
            keys = _whole_store(keys)
        # --exclude may use the names in the source.
        keys = replace(keys, prefix=location.prefix, lists=None)
        if prune and not whole_store:
            _check_pruning(list(keys.pairs), prefix, origin, check=check)
        job = replace(job, empty_inputs=() if keys.pairs else (source,))
        plan = job.plan(keys, prefix)
        _check_names(key for key, _, new in plan.changes if new)
        _check_sizes(cluster, {key: len(new.value) for key, _, new in plan.changes if new})
        if applied := job.run(_with_export_doubt(plan, origin, keys.pairs.keys(), prefix)):
            exit_if_incomplete(applied)
        return
    if whole_store:
        fail("--all requires --from", code=2)
    options = ReadOptions(
        documents=document,
        variables=variables,
        environment=os.environ,
        ini_dialect=ini_dialect,
        force=force,
    )
    data = data or ["-"]
    inputs = list(zip(data, read_inputs(data, form, options), strict=True))
    try:
        combined = combine([items for _, items in inputs])
    except ValueError as error:
        fail(f"the files cannot be combined: {error}", code=2)
    exports = [given for given, items in inputs if isinstance(items, Export)]
    lists = list_keys([items for _, items in inputs])
    origin = _as_origin(exports[0]) if exports else ""
    unknown = unknown_ttls(items for _, items in inputs)
    job = replace(job, empty_inputs=tuple(given for given, items in inputs if not items))
    job.store(combined, prefix, lists=lists, origin=origin, unknown=unknown)


def _whole_store(source: Source) -> Source:
    """Return a source without the marker of a migration, or exit with 2 if it has no other keys."""
    from kvnode.server.core.store.migration import MIGRATION_KEY

    pairs = {name: pair for name, pair in source.pairs.items() if name != MIGRATION_KEY.decode()}
    if not pairs:
        fail("nothing was deleted: --prune requires at least one key to keep", code=2)
    return replace(source, pairs=pairs)


def _as_origin(given: str) -> str:
    """Return how ``--from`` names an input. Inline data is not repeated, because it may hold secrets."""
    return "@FILE" if given.lstrip()[:1] in ("[", "{") else "@" + given.removeprefix("@")


@dataclass(frozen=True, slots=True)
class Import:
    """The options of an import, and its steps."""

    cluster: ClusterAccess
    output: Output
    prune: bool = False
    exclude: Sequence[str] = ()
    force: bool = False
    dry_run: bool = False
    values: ShowValues = NO_VALUES
    out: str = ""
    check: bool = False
    ttl_keys: TtlKeys = TtlKeys.keep
    empty_inputs: tuple[str, ...] = ()
    writes_all: bool = False
    """Whether to write even the ``kept_keys``, as Consul does."""

    def store(
        self,
        items: Sequence[Item],
        prefix: str,
        *,
        lists: Set[str] = frozenset(),
        origin: str = "",
        unknown: Set[str] = frozenset(),
    ) -> None:
        """Import items under a prefix. ``origin`` names an export, and ``unknown`` its ``unknown_ttls``."""
        cluster, names = self.cluster, [item.key for item in items]
        if self.prune:
            _check_pruning(names, prefix, origin, check=self.check)
        _check_names(prefix + name for name in names)
        _check_sizes(cluster, {prefix + item.key: len(item.value) for item in items})
        has_ttls = any(item.ttl for item in items)
        marks: Marks | None = NO_MARKS
        if origin and prefix and not self.writes_all:  # the export's keys get new names
            marks = with_cluster_marks(cluster, Source.of(items), "").marks
        is_marked = marks is None or bool(marks.names)
        if self.prune or self.out or self.exclude or self.check or has_ttls or is_marked:
            # Without a prefix, the keys' own folder saves reading the whole store.
            folder = "" if prefix or self.exclude else common_folder(names)
            lists = {f"{name}/".removeprefix(folder)[:-1] for name in lists}
            keys = self.ttl_keys.apply(file_source(items, folder))
            unknown = {name.removeprefix(folder) for name in unknown}
            keys = replace(keys, lists=lists, has_ttls=True, unknown_ttls=unknown, marks=marks)
            self.run(
                _with_export_doubt(self.plan(keys, prefix + folder), origin, set(names), prefix)
            )
            return
        if not self.writes_all:
            kept = cluster.call(lambda kv: kept_keys(kv, items, prefix, unknown))
            items = [item for item in items if item.key not in kept]
        if self.dry_run or not self.force:
            keys = replace(Source.of(items), lists=lists)
            plan = cluster.call(
                lambda kv: plan_overwrite(kv.requester, keys, prefix, is_shown=self.dry_run)
            )
            plan = _with_export_doubt(plan, origin, set(names), prefix)
            if self.dry_run:
                self.run(plan)
                return
            check_plan(plan, force=False, dry_run=False)
        items = [item._replace(key=prefix + item.key) for item in items]
        effect, indexes = cluster.call(lambda kv: write_all(kv, items))
        done = with_effect(f"imported {len(items)} keys", effect)
        undo = undo_of(indexes, common_folder(item.key for item in items))
        finish(self.output, done, written=len(items), undo=undo)

    def plan(self, keys: Source, prefix: str) -> Plan:
        """Plan the changes that give a prefix the keys of a source."""
        with progress("comparing"):
            return self.cluster.call(
                lambda kv: kv.plan(keys, prefix, prune=self.prune, exclude=self.exclude)
            )

    def run(self, plan: Plan) -> Applied | None:
        """Check a plan. Then apply it and return the effect, or else print or save it."""
        _check_ttls(self.cluster, plan)
        check_plan(plan, force=self.force, dry_run=self.dry_run and not self.out)
        plan = self.cluster.call(lambda kv: with_authors(kv, plan)) if plan.drift else plan
        if self.prune and plan.basis and plan.basis.is_filtered and not self.out:
            print_message(HIDDEN_KEYS_STAY)
        if not (self.dry_run or self.out):
            return _apply(self.cluster, plan, plan.prefix, self.output)
        if not (
            self.check
            or self.cluster.call(lambda kv: check_quotas(kv.requester, plan, plan.prefix))
        ):
            warn(
                "a quota was not checked, because the token cannot read all keys that count toward it"
            )
        if self.out:
            self._save(replace(plan, empty_inputs=self.empty_inputs))
        else:
            print_dry_run(plan, self.output, self._marks(plan))
        if self.check and plan.changes:
            raise typer.Exit(DIFFERENT)
        if self.check and not (plan.basis and plan.basis.is_certain and not plan.doubts):
            if not plan.unchanged:
                print_message("no key was compared; check the input and the exclusions")
            raise typer.Exit(INCOMPLETE)
        return None

    def _marks(self, plan: Plan) -> Marks | None:
        return self.cluster.call(lambda kv: self.values.marks(kv, plan))

    def _save(self, plan: Plan) -> None:
        try:
            saved = self.cluster.call(lambda kv: save_plan(kv.requester, plan, path(self.out)))
        except OSError as error:
            fail(f"cannot write {self.out}: {error.strerror}", code=2)
        hint(f"to apply: {command_line('kv apply', self.out)}")
        print_saved(saved, plan, self.output, self._marks(plan))


def _check_pruning(names: Sequence[str], prefix: str, origin: str, *, check: bool) -> None:
    """Exit if pruning could delete too much. ``origin`` names the input if it is an export."""
    if not prefix.endswith("/"):
        # Without the slash, pruning app would also delete apple/.
        problem = "--prune requires a prefix that ends in a slash"
        if origin and names and not prefix:
            problem += "; " + _advice_on_pruning(origin, common_folder(names) or "FOLDER/")
        fail(problem, code=2)
    if not names:
        problem = "the input has no keys, and --prune requires at least one key to keep"
        fail(problem, code=INCOMPLETE if check else 2)


def _check_ttls(cluster: ClusterAccess, plan: Plan) -> None:
    """Exit with 2 if the plan has keys with a TTL, and its target is Consul."""
    expiring = [key for key, _, new in plan.changes if new and new.ttl]
    if not expiring:
        return
    if cluster.call(lambda kv: kv.requester.is_consul()):
        fail(
            f"nothing was written: Consul cannot store the TTL of {counted_keys(len(expiring))}, such "
            f"as {expiring[0]!r}; pass --ttl-keys omit or --ttl-keys permanent",
            code=2,
        )


def _check_names(keys: Iterable[str]) -> None:
    """Exit with 2 if a name cannot be a key."""
    for key in keys:
        if not (key and is_addressable(key)):
            fail(
                f"nothing was written: {key!r} cannot be a key, because it has an empty, . or "
                ".. segment or a non-printable character; rename it, or change the prefix",
                code=2,
            )


def _check_sizes(cluster: ClusterAccess, sizes: Mapping[str, int]) -> None:
    """Exit with 2 if the server would reject a key or a value. Consul does not report its limits."""
    if not sizes:
        return
    try:
        usage = fetch(cluster, kv_path(min(sizes, key=len), "/usage/keys/"), limit=1)
    except BadRequest, RemoteProtocolError:
        return  # the token may not list keys, or a proxy lacks the route
    names = {key: text_bytes(key) for key in sizes}
    for part, lengths in (("key", names), ("value", sizes)):
        key = max(lengths, key=lengths.__getitem__)
        limit = (usage or {}).get(f"{part.title()}BytesMax")
        if limit is not None and lengths[key] > limit:
            subject = f"the value of {key}" if part == "value" else f"the key {key[:80]}…"
            fail(
                f"nothing was written: {subject} has {lengths[key]} bytes; the limit is {limit} "
                f"({part}_bytes_max)",
                code=2,
            )


def _with_export_doubt(plan: Plan, origin: str, names: Set[str], prefix: str) -> Plan:
    """Add a doubt if the keys are from the export ``origin``, and have the prefix already."""
    lost = [key for key, _, new in plan.changes if new is None and key in names]
    if origin and lost:
        effect = (
            f"write {prefix}{lost[0]} and delete {lost[0]}; {_advice_on_pruning(origin, prefix)}"
        )
    elif origin and prefix and names and all(name.startswith(prefix) for name in names):
        command = command_line("kv import", "--from", f"{origin}#{prefix}")
        effect = f"write {prefix}{min(names)}; to keep their names, run: {command}"
    else:
        return plan
    doubt = f"the keys of an export have their prefix already, so this would {effect}"
    return replace(plan, hazards=(*plan.hazards, doubt))


def _advice_on_pruning(origin: str, folder: str) -> str:
    command = command_line("kv import", "--from", f"{origin}#{folder}", "--prune")
    return f"to make {folder} equal to the export, run: {command}"


def _apply(cluster: ClusterAccess, plan: Plan, prefix: str, output: Output) -> Applied:
    removed = sum(change.new is None for change in plan.changes)
    if removed and output is Output.text:
        print_message(f"removing {removed} keys under {prefix or 'the root'}")
    applied = apply_plan(cluster, plan, prefix, Choice.overwrite)
    print_omissions(applied)
    print_reverted(plan)
    written = applied.created + applied.changed
    finish(
        output,
        f"imported {written} keys; {applied.unchanged} unchanged; removed {applied.deleted}",
        written=written,
        removed=applied.deleted,
        same=applied.unchanged,
        **omissions(applied),
        undo=undo_of_applied(cluster, applied, prefix),
    )
    return applied
