"""``kvnode completion``: generates shell completion scripts.

Commands and options are embedded in the script, so completing them starts no process. Only completing a
key queries the cluster, with a timeout of one second.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Annotated, Any, Final

import typer

from kvnode.cli.output import emit


class Shell(StrEnum):
    """The supported shells."""

    bash = "bash"
    zsh = "zsh"
    fish = "fish"


def completion(
    shell: Annotated[Shell, typer.Argument(help="Shell to generate the script for.")],
) -> None:
    """Print a shell completion script for commands, options and keys.

    Keys are completed from the cluster at KVNODE_HTTP_ADDR.

    Examples: kvnode completion bash > ~/.local/share/bash-completion/completions/kvnode ·
    kvnode completion zsh > "${fpath[1]}/_kvnode" ·
    kvnode completion fish > ~/.config/fish/completions/kvnode.fish
    """
    from typer.main import get_command

    from kvnode.cli.app import app  # imports every command

    cases, take_keys = [], []
    for path, words, takes_keys in _walk(get_command(app), ""):
        case = _FISH_CASE if shell is Shell.fish else _CASE
        cases.append(case % (path, " ".join(words)))
        if takes_keys:
            take_keys.append(f"'{path}'")
    keys = (" " if shell is Shell.fish else " | ").join(take_keys)
    script = _SCRIPTS[shell].replace("@CASES@", "\n".join(cases)).replace("@KEYS@", keys)
    emit(script.lstrip().encode())


def _walk(command: Any, path: str) -> Iterator[tuple[str, list[str], bool]]:
    """Yield the path of every command, its subcommands and options, and whether its arguments are keys."""
    inner = getattr(command, "commands", {})
    options = [name for param in command.params for name in param.opts if name[:2] == "--"]
    arguments = {param.name for param in command.params if param.param_type_name == "argument"}
    yield path, [*inner, *options, "--help"], bool(arguments & _KEYS)
    for name, below in inner.items():
        if not below.hidden:
            yield from _walk(below, f"{path} {name}")


_KEYS: Final = frozenset({"key", "prefix", "source", "target"})
"""The names of arguments that are keys or key prefixes."""
_CASE: Final = "    '%s') echo '%s' ;;"
_FISH_CASE: Final = "        case '%s'\n            string split ' ' -- '%s'"

_COMMON: Final = """
_kvnode_words() {
    case "$1" in
@CASES@
    esac
}

_kvnode_keys() {
    case "$1" in
    @KEYS@) kvnode kv list --timeout 1 --separator / ${2:+"$2"} 2>/dev/null ;;
    esac
}

# Prints the completions of the last word.
_kvnode_find() {
    local at='' one
    while [ $# -gt 1 ]; do
        case "$1" in
        -*) ;;
        *) case " $(_kvnode_words "$at") " in *" $1 "*) at="$at $1" ;; esac ;;
        esac
        shift
    done
    for one in $(_kvnode_words "$at"); do
        case "$1" in
        -*) ;;
        *) case "$one" in -*) continue ;; esac ;;
        esac
        case "$one" in "$1"*) printf '%s\\n' "$one" ;; esac
    done
    case "$1" in -*) ;; *) _kvnode_keys "$at" "$1" ;; esac
}
"""
_BASH: Final = """
_kvnode() {
    local one
    COMPREPLY=()
    while IFS= read -r one; do
        printf -v one %q "$one"  # a key may contain shell metacharacters
        COMPREPLY+=("$one")
    done < <(_kvnode_find "${COMP_WORDS[@]:1:COMP_CWORD}")
    case "${COMPREPLY[0]}" in */) compopt -o nospace 2>/dev/null ;; esac
}
complete -o default -F _kvnode kvnode
"""
_ZSH: Final = """
_kvnode() {
    local -a found folders
    found=("${(@f)$(_kvnode_find "${(@)words[2,CURRENT]}")}")
    folders=(${(M)found:#*/})
    found=(${found:#*/})
    compadd -S '' -a folders
    compadd -a found
    (( $#folders + $#found )) || _files
}
if [ "$funcstack[1]" = _kvnode ]; then _kvnode "$@"; else compdef _kvnode kvnode; fi
"""
_FISH: Final = """
function __kvnode_words
    switch "$argv[1]"
@CASES@
    end
end

function __kvnode_find
    set -l at ''
    set -l given (commandline -opc)
    set -l word (commandline -ct)
    for one in $given[2..-1]
        if not string match -q -- '-*' $one; and contains -- $one (__kvnode_words "$at")
            set at "$at $one"
        end
    end
    set -l found (__kvnode_words "$at" | string match -- "$word*")
    if not string match -q -- '-*' "$word"
        set found (string match -v -- '-*' $found)
        switch "$at"
            case @KEYS@
                set -a found (kvnode kv list --timeout 1 --separator / $word 2>/dev/null)
        end
    end
    if set -q found[1]
        string join \\n -- $found
    else
        __fish_complete_path "$word"
    end
end

complete -c kvnode -f -a '(__kvnode_find)'
"""
_SCRIPTS: Final = {
    Shell.bash: _COMMON + _BASH,
    Shell.zsh: "#compdef kvnode\n" + _COMMON + _ZSH,
    Shell.fish: _FISH,
}
