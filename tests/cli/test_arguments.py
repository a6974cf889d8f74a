"""Separating the options of a command line from its arguments."""

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.splitter import InvalidArguments, Option, split_words
from tests.cli.shared_nodes import Run

VALUE, SWITCH = Option(True, ""), Option(False, "")
KNOWN = {
    "--http-addr": VALUE, "--after": VALUE, "-n": VALUE, "--cas": VALUE, "--stale": SWITCH,
    "--upper": Option(False, "--as-is"), "--as-is": Option(False, "--upper"), "--help": SWITCH,
}  # fmt: skip


@pytest.mark.parametrize(
    ("words", "options", "arguments"),
    [
        ("-http-addr=h:1 k", "--http-addr h:1", "k"),
        ("k --http-addr h:1 -stale", "--http-addr h:1 --stale", "k"),
        ("--after -abc -n=2", "--after -abc -n 2", ""),
        ("--after=-abc -n2", "--after -abc -n 2", ""),
        ("-after --stale", "--after --stale", ""),
        ("-stale=true -stale=false -upper=false", "--stale --as-is", ""),
        ("- -- -x --stale", "", "- -x --stale"),
        ("-h", "--help", ""),
        ("-help", "--help", ""),
    ],
)
def test_options_and_arguments(words: str, options: str, arguments: str) -> None:
    found = split_words(words.split(), KNOWN, mixed=True)
    assert (found.options, found.arguments) == (options.split(), arguments.split())


def test_another_programs_command_line_is_left_alone() -> None:
    words = ["-n=2", "name", "make", "-n=2", "--", "-stale"]
    found = split_words(words, KNOWN, mixed=False)
    assert (found.options, found.arguments) == (["-n", "2"], words[1:])


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--stail", "no such option: --stail, perhaps --stale; put -- before an argument"),
        ("-----BEGIN", "^no such option; put -- before an argument that begins with a dash$"),
        ("--after", "--after requires a value; put -- before an argument that begins with a dash"),
        ("--stale=7", "--stale is a boolean flag"),
    ],
)  # fmt: skip
def test_invalid_options_are_explained(words: str, message: str) -> None:
    with pytest.raises(InvalidArguments, match=message):
        split_words(words.split(), KNOWN, mixed=True)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("get --prefix app/", "unknown command: kvnode get; use kvnode kv get"),
        ("kv get --prefix app/", "no such option: --prefix, perhaps --recurse"),
        ("kv get -keys app/", "no such option: -keys, perhaps kvnode kv list"),
        ("kv ls", "unknown command: kvnode kv ls; use kvnode kv list"),
        ("kv get app/db # as zsh passes it", "setopt interactive_comments"),
        ("services list", "use kvnode catalog services"),
        ("user add root", "use kvnode acl token"),
        ("keygen", "use kvnode tls secret"),
        ("session create", "use kvnode lock"),
        ("--endpoints=h:1 kv get a", "options go after the command"),
        ("dev --nodse 3", "perhaps --nodes"),
        ("kv lisst", "Did you mean 'list'"),
    ],
)
def test_consul_and_etcd_commands_get_a_suggestion(words: str, message: str) -> None:
    done = CliRunner().invoke(app, words.split())
    assert done.exit_code == 2
    assert message in done.output


KEY = "-----BEGIN PRIVATE KEY-----\nMIIE\n-----END PRIVATE KEY-----"


@pytest.mark.integration
@pytest.mark.parametrize(
    "value", [KEY, "-5", "-Xmx512m", "--verbose", "--log-level=debug", "--timeout 30", "-n 5", "a=b"]
)  # fmt: skip
def test_value_that_is_not_a_known_option_is_stored(run: Run, value: str) -> None:
    assert run("kv", "put", "words/v", value).exit_code == 0
    assert run("kv", "get", "words/v").stdout == value
    assert run("kv", "put", "words/v", value, "--flags", "7", "--timeout=30").exit_code == 0
    assert run("kv", "get", "words/v").stdout == value
    run("kv", "delete", "words/v")


@pytest.mark.integration
@pytest.mark.parametrize(
    "value", ["--timeout=30", "--ttl=60", "-o=x", "-osecret", "--cas=0 secret", "--help"]
)
def test_value_that_looks_like_an_option_is_a_usage_error(run: Run, value: str) -> None:
    """Otherwise an empty value would be stored silently."""
    rejected = run("kv", "put", "words/o", value)
    assert rejected.exit_code == 2
    assert "Put -- before a value" in rejected.stderr
    assert "secret" not in rejected.stderr
    assert run("kv", "put", "words/o", "--", value).exit_code == 0
    assert run("kv", "get", "words/o").stdout == value


@pytest.mark.parametrize(
    "words",
    [
        ["k", "v", "--flags", "3"], ["k", "--flags", "3", "v"], ["--flags=3", "k", "v"],
        ["-flags=3", "k", "v"], ["k", "v", "-flags", "3"], ["k", "--flags", "3", ""], ["k", "--flags=3", ""],
    ],
)  # fmt: skip
def test_options_may_appear_in_any_position(run: Run, words: list[str]) -> None:
    words = [f"words/{word}" if word == "k" else word for word in words]
    assert run("kv", "put", *words).exit_code == 0
    assert run("kv", "get", "words/k").stdout == ("v" if "v" in words else "")
    assert '"flags": 3' in run("kv", "get", "-o", "json", "words/k").stdout


def test_value_may_be_omitted_only_for_a_folder_or_a_counter(run: Run) -> None:
    assert run("kv", "put", "words/lock", "--cas=0").exit_code == 2
    assert run("kv", "put", "words/folder/").exit_code == 0
    assert run("kv", "put", "words/n", "--add=2").stdout == "2\n"


def test_surplus_arguments_are_counted_but_not_quoted(run: Run) -> None:
    rejected = run("kv", "put", "words/k", "my", "secret", "words")
    assert rejected.exit_code == 2
    assert "too many arguments (got 4, expected at most 2)" in rejected.stderr
    assert "secret" not in rejected.stderr


def test_after_accepts_a_key_that_begins_with_a_dash(run: Run) -> None:
    """Otherwise a script that paginates would loop forever."""
    for key in ("-abc", "-abd"):
        assert run("kv", "put", "--", key, "x").exit_code == 0
    first = run("kv", "list", "--limit", "1", "-abc")
    assert first.exit_code == 2
    assert run("kv", "list", "--limit", "1", "--", "-ab").stdout == "-abc\n"
    assert run("kv", "list", "--limit", "1", "--after", "-abc").stdout == "-abd\n"
    assert run("kv", "list", "--limit", "1", "--after=-abc").stdout == "-abd\n"
    assert run("kv", "delete", "--recurse", "--", "-ab").exit_code == 0
