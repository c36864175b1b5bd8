"""Shell script that reads files on a remote host, and the parser of its answers.

The script writes nothing on the host, not even itself. It avoids the timeout of BusyBox, which leaves a zombie in a
container.

A query is one line with a letter and an argument. A round of queries ends with a line that has only a dot. The answers
come in the same order:

    P path      the status: file type, whether it is readable, whether it is a link
    R path      the status; the content follows in the tar archives at the end of the round
    L path      the status, and the name and type of each directory entry
    C path      the path without links
    O path      its line of ls: type, permissions, owner, and the content of a link
    Y path      the lines of ls for all that is below it, the upper levels first; a plus sign if none is missing
    M path      its ctime: in seconds, and as a date with their fraction
    S path      its size in bytes
    D path      the line of df for its disk, its total and free inodes, the type of its file system; its inode and ctime
    N           the ports on which something listens, in hexadecimal digits
    G bytes     the total byte limit for the logs that follow, newest first
    g path      the status of a log, its inode, size and mtime, and the end of its content
    V           the server processes as for W, but at once, with their start, their cgroups in place of the limits,
                and after the working directory one open file of their store, their open logs, and the listening sockets
    A           the user that runs the script, as a number
    E path      the strings of a file in /proc, on one line
    I path      its device and inode, which are the same under all its names
    U dir       the unit files and drop-ins in a directory that mention Symphony
    X words     the output of a program that changes nothing, such as systemctl show
    Z n m       the seconds for which the next journalctl may be silent, and for which it may print
    J unit      the newest entries of the unit in journald, a line of JSON each; then CUT_OFF if time ran out
    T unit      the same, ten times as many
    K           the same for the errors of the kernel
    B bytes dir the lines of ls for the blocks of the streams in dir that follow, then the SHA-256 of those below bytes
    b names     the names of these streams, with spaces between them
    Q path      the public key of a private key, on one line
    H path      its SHA-256, or nothing
    F bytes     the size that the next file is cut at
    f path      its content and a plus sign, which is missing after an error; alone in its round
    W           nothing; the processes of servers follow later

A round that begins with ``as USER GROUPS DIRECTORY`` instead of ``go`` is answered by a process of that user, which
works in that directory. So root reads a node's files with the rights of its service.

A round is compressed, so its output comes late. Meanwhile, bytes on standard error show that it makes progress.
A watchdog reads a copy of the output of journalctl, and stops it when its time is over.

The answer to W goes to standard error, between two separators, from a background job. A hung disk therefore delays only
the files. It has, for each process: the PID, the number of threads, the number of those that have waited for a disk for
more than two seconds, the cgroup lines on limits and disk pressure, the working directory, and the arguments.
"""

from __future__ import annotations

import io
import os
import re
import shlex
import stat
import tarfile
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Final

from msgspec import Struct, field

from symphony_doctor.formats.logs import journald
from symphony_doctor.formats.services.open_files import open_files
from symphony_doctor.formats.services.process_start import start_time
from symphony_doctor.formats.services.systemd_unit import ANSWER_SECONDS
from symphony_doctor.model.instance import OpenFiles
from symphony_doctor.model.jetstream import Disk
from symphony_doctor.remedies.scripts import library_function
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import device_of, inode_of, shared_directory
from symphony_doctor.sources.files.packed import packing_of
from symphony_doctor.sources.files.service_user import ServiceUser
from symphony_doctor.sources.files.tree import MAX_IN_TREE, Tree

FILE_LIMIT: Final = 4 * 1024 * 1024
"""Size limit of one file, in bytes. A larger file is not transferred."""

MAX_PROCESSES: Final = 50
"""Server processes that one host reports."""

_HOME: Final = "/proc/self/cwd"

GREETING: Final = b"symphony-doctor 1"

PROGRESS: Final = b"\x06"
"""The byte that the function ``tick`` of the script writes to standard error."""

DEFINE_PUBLIC_KEY: Final = (
    'public_key() ( [ -f "$1" ] || exit 0; grep -qs "END.* PRIVATE KEY-----" "$1"; [ $? != 1 ] || echo none; '
    'k=$(openssl pkey -pubout -passin pass: -in "$1" 2>/dev/null) || exit 0; echo derived; echo "$k" )'
)
"""Prints the public key of a key file, a word if it has no complete key, and nothing if openssl fails."""

_FUNCTIONS: Final = r"""
LC_ALL=C; export LC_ALL; unset TAR_OPTIONS GZIP CDPATH; set -f
n='
'
listens='s/^ *[0-9]*: [0-9A-F]*:\([0-9A-F]*\) [0-9A-F]*:[0-9A-F]* 0A .*/\1/p'
exec 4>&2
tick() { printf '\006' >&4; }
closed() { case $(ls -Ld "$1/" 2>&1) in *"ermission denied") k=x;; esac; }
what() {
  r=-; h=-; [ -r "$1" ] && r=r; [ -h "$1" ] && h=l
  if [ -d "$1" ]; then k=d; elif [ -f "$1" ]; then k=f; elif [ -p "$1" ]; then k=p
  elif [ -S "$1" ]; then k=s; elif [ -c "$1" ]; then k=c; elif [ -b "$1" ]; then k=b
  elif [ -h "$1" ]; then k=l; closed "$1"; elif [ -e "$1" ]; then k=o
  else
    k=n; q=$1
    while case $q in */*) ;; *) false;; esac && q=${q%/*} && [ -n "$q" ]; do
      if [ -d "$q" ]; then [ -x "$q" ] || k=x; break; fi
      if [ -e "$q" ]; then k=t; break; fi
      if [ -h "$q" ]; then closed "$q"; break; fi
    done
  fi
}
real() {
  p=$1; i=0
  while [ -h "$p" ] && [ ! -d "$p" ] && [ "$i" -lt 20 ]; do
    t=$(ls -ld "$p"); t=${t#*"$p -> "}; i=$((i+1))
    case $t in /*) p=$t;; *) p=${p%/*}/$t;; esac
  done
  if [ -d "$p" ]; then cd -P "$p" && pwd -P
  else d=$(cd -P "${p%/*}/" && pwd -P) && printf '%s\n' "${d%/}/${p##*/}"; fi
}
line() { case $1 in *"$n"*) echo;; *) printf '%s\n' "$1";; esac; }
names() {
  set +f
  for e in "$1"/* "$1"/.[!.]* "$1"/..?*; do
    if [ -h "$e" ]; then t=l; elif [ -d "$e" ]; then t=d; elif [ -e "$e" ]; then t=f; else continue; fi
    case $e in *"$n"*) ;; *) printf '%s%s\n' "$t" "${e##*/}";; esac
  done
  set -f
}
log() {
  i=0; s=0; m=0; c=0
  if [ "$k$r" = fr ]; then
    set -- "$1" $(ls -Lldni "$1" 2>/dev/null); i=$2; s=$7
    case $s in ''|*[!0-9]*) s=0;; esac
    m=$(stat -Lc %Y "$1" 2>/dev/null || stat -Lf %m "$1" 2>/dev/null || echo 0)
    c=$s
    if [ "$c" -gt "$left" ]; then case $1 in *.gz|*.bz2|*.xz|*.zst|*.zip) c=0;; *) c=$left;; esac; fi
    left=$((left-c))
  fi
  printf '%s%s%s %s %s %s %s\n' "$k" "$r" "$h" "$i" "$s" "$m" "$c"
  [ "$c" -eq 0 ] || { tail -c "$c" "$1" 2>/dev/null; cat /dev/zero 2>/dev/null; } | head -c "$c"
}
blocks() {
  for e do shift; what "./$e/msgs"; [ "$k" = n ] || set -- "$@" "./$e/msgs"; done
  [ $# -gt 0 ] || { echo +; return; }
  QUOTING_STYLE=literal find "$@" \( -name msgs -o -type f -name '*.blk' \) -exec ls -ldn {} + && echo +
  find "$@" -type f -name '*.blk' -size -"$left"c -exec sha256sum {} +
}
tree() {
  t=; timeout --version >/dev/null 2>&1 && t="timeout 20"; QUOTING_STYLE=literal; export QUOTING_STYLE
  set -- \( -name lost+found -o -name "*$n*" \) -prune -o
  l='printf "\006" >&4; exec ls -ldn "$@"'
  $t find . -maxdepth 2 "$@" -exec ls -ldn {} +; $t find . "$@" -path './*/*/*' -exec sh -c "$l" sh {} + && echo +
}
units() {
  find -L . -maxdepth 2 \( -name '*.wants' -o -name "*$n*" \) -prune -o \
    -type f \( -name '*.service' -o -name '*.conf' \) -exec grep -lis symphony {} +
}
watchdog() {
  read -r p; i=0
  while [ "$i" -lt "$2" ] && timeout "$1" head -c 1; do tick; timeout 1 cat && return; i=$((i+1)); done
  kill "$p"; cat
}
watched() {
  { command -v timeout && command -v tee && [ -e /dev/fd/1 ]; } >/dev/null || { "$@"; return; }
  { { sh -c 'echo $$; exec "$@"' sh timeout $((${waits% *}+${waits#* })) "$@"
      case $? in 124|143) printf '\n%s\n' 'CUT_OFF';; esac
    } | tee /dev/fd/5 | watchdog $waits >/dev/null; } 5>&1
}
journal() { watched journalctl "$@" 2>/dev/null | head -c "$c" | grep '^{'; }
entries() { c=$1; shift; journal ONLY_USED_FIELDS "$@" || journal "$@"; echo .; }
DEFINE_PUBLIC_KEY
answer() {
  case $1 in
  P) what "$2"; echo "$k$r$h" >&3;;
  R) what "$2"; echo "$k$r$h" >&3; [ "$k$r" != fr ] || printf '%s\n' "$2";;
  L) what "$2"; [ -x "$2" ] || r=-; echo "$k$r$h" >&3; [ "$k$r" != dr ] || names "$2" >&3; echo >&3;;
  C) line "$(real "$2" 2>/dev/null)" >&3;;
  O) line "$(QUOTING_STYLE=literal ls -ldn "$2" 2>/dev/null)" >&3;;
  Y) (cd "$2" && tree | head -n MAX_IN_TREE) >&3 2>/dev/null; echo . >&3;;
  M) line "$(stat -Lc '%Z %z' "$2" 2>/dev/null || stat -Lf %c "$2" 2>/dev/null)" >&3;;
  S) set -- $(ls -Lldn "$2" 2>/dev/null); line "$5" >&3;;
  D) line "$(df -Pk "$2" 2>/dev/null | tail -n 1) $(stat -f -c '%c %d %T' "$2" 2>/dev/null)|$(
    stat -Lc '%i %Z %z' "$2" 2>/dev/null)" >&3;;
  N) echo $(sed -n "$listens" /proc/net/tcp /proc/net/tcp6 2>/dev/null) >&3;;
  Z) waits=$2;;
  G|F) left=$2;;
  g) what "$2"; log "$2" >&3;;
  V) listed 2>/dev/null >&3; echo >&3; echo . >&3;;
  A) line "$(id -u 2>/dev/null)" >&3;;
  E) line "$(tr '\000\n' '\002\003' 2>/dev/null <"$2" | head -c LIMIT)" >&3;;
  I) line "$(stat -Lc '%d %i' "$2" 2>/dev/null || stat -Lf '%d %i' "$2" 2>/dev/null || real "$2" 2>/dev/null)" >&3;;
  U) (cd "$2" && units) >&3 2>/dev/null; echo . >&3;;
  X) t=; timeout --version >/dev/null 2>&1 && t="timeout ANSWER_SECONDS"
    $t $2 2>/dev/null | grep -v '^[.]$' >&3; echo . >&3;;
  J) entries JOURNAL_J --unit="$2" >&3;;
  T) entries JOURNAL_T --unit="$2" >&3;;
  K) entries JOURNAL_K >&3;;
  B) left=${2%% *}; q=${2#* };;
  b) (cd "$q" && blocks $2) >&3 2>/dev/null; echo . >&3;;
  Q) line "$(public_key "$2" 2>/dev/null | tr '\n' '\003')" >&3;;
  H) line "$(sha256sum <"$2")" 2>/dev/null >&3;;
  f) [ -f "$2" ] && [ ! -h "$2" ] && head -c "$left" "$2" 2>/dev/null >&3 && printf + >&3 || printf - >&3;;
  W) { o=$(servers 2>/dev/null); printf '%s%s\n%s' "$mark" "$o" "$mark" >&2; } >/dev/null 3>&- &;;
  esac
}
waiting() {
  for t in $(for p in $1; do echo /proc/"$p"/task/*/status; done | xargs grep -ls '^State:.D'); do
    case $(cat "${t%status}wchan") in *refriger*|*freez*) continue;; esac
    sed -n "s|^voluntary_ctxt_switches:[^0-9]*|$t |p" "$t"
  done
}
still() {
  now=$(waiting "$2")
  printf '%s\n' "$1" | while IFS= read -r a; do case $n$now$n in *"$n$a$n"*) printf '%s\n' "$a";; esac; done
}
groups() {
  while IFS=: read -r a b c; do
    case ,$b, in *,cpu,*) echo "/cpu$c";; esac
    case ,$b, in *,memory,*) echo "/memory$c";; esac
    [ "$a" != 0 ] || { echo "/unified$c"; while c=${c%/}; [ -n "$c" ]; do echo "$c"; c=${c%/*}; done; }
  done </proc/"$1"/cgroup
  printf '\n/cpu\n/memory\n'
}
limits() {
  groups "$1" | while IFS= read -r q; do
    q=/sys/fs/cgroup$q; printf '%s\n' "$q/cpu.stat" "$q/memory.stat" "$q/memory.max"
    [ ! -e "$q/cgroup.events" ] || echo "$q/io.pressure"
  done | quoted | xargs grep -Hs -e '^nr_[pt]' -e '^[0-9]' -e '^hier.*ry_limit' -e '^anon ' -e '^shmem ' \
    -e '^total_rss ' -e '^total_shmem ' -e '^some ' | tr '\n' '\002'
}
x=$(printf '\002')
word="/$x\([^$x]*\/\)\{0,1\}"; end="[^$x/]*$x/{g;p;d;}"
runs="h;s/symphony-doctor$x/-$x/g;${word}\(cirata[-_.]\{0,1\}\)\{0,1\}[Ss]ymphony$end;${word}nats-server$end"
running() {
  set +f
  for p in $(grep -ls -e '[Ss]ymphony' -e nats-server /proc/[0-9]*/cmdline | sed 's|/cmdline$||;s|.*/||'); do
    tick; printf '%s %s%s%s\n' "$p" "$x" "$(tr '\000\n' '\002 ' </proc/"$p"/cmdline)" "$x"
  done | sed -n "$runs" | head -n MAX_PROCESSES
}
working() { d=$(ls -ld /proc/"$1"/cwd); case $d in *' -> '*) d=${d#*' -> '};; *) d=;; esac; }
opened() {
  g=$(QUOTING_STYLE=literal ls -ln /proc/"$1"/fd | grep -F ' -> /' | sed 's|^[^/]*||')
  { printf '%s\n' "$g" | grep -E -m 1 '/jetstream/[^/]+/(streams|_js_)/'; printf '%s\n' "$g" | grep '[.]log$'
    for a in tcp tcp6; do sed -n '1d;/ 0A /!q;s/^ *[0-9]*: \([^ ]*\).*/\1/p' /proc/"$1"/net/$a; done
  } | tr '\n' '\002'
}
listed() {
  boot=$(sed -n 's/^btime //p' /proc/stat)
  running | while IFS= read -r words; do
    tick; p=${words%% *}; working "$p"; g=; IFS= read -r g </proc/"$p"/stat; set -- ${g##*) }
    g=; while IFS= read -r a; do g=$g$a$x; done </proc/"$p"/cgroup
    printf '%s 0 0 %s %s\n%s\n%s\n%.100000s\n' "$p" "$boot" "${20}" "$g" "$d$x$(opened "$p")" "${words#* "$x"}"
  done
}
servers() {
  found=$(running)
  set +f
  [ -n "$found" ] || return 0
  all=$(printf '%s\n' "$found" | sed 's/ .*//')
  w=$(waiting "$all")
  [ -z "$w" ] || { sleep 0.2 || sleep 1; w=$(still "$w" "$all"); }
  [ -z "$w" ] || { sleep 2; w=$(still "$w" "$all"); }
  last=; set -f; IFS=$n
  for words in $found; do
    set +f; p=${words%% *}; set -- /proc/"$p"/task/*
    i=0; [ -z "$w" ] || i=$(printf '%s\n' "$w" | grep -c "^/proc/$p/")
    working "$p"
    g=; while IFS= read -r a; do g=$g$a$n; done </proc/"$p"/cgroup
    [ "$g" = "$last" ] || { last=$g; limits=$(limits "$p"); }
    printf '%s %s %s\n%s\n%s\n%.1000s\n' "$p" "$#" "$i" "$limits" "$d" "${words#* "$x"}"
  done
}
quoted() { sed 's/[^A-Za-z0-9/._-]/\\&/g'; }
answers() {
  asked=0
  while IFS= read -r a && [ "$a" != . ]; do
    case $a in [PRL]*) [ $((asked%16)) != 0 ] || tick;; *) tick;; esac
    answer "${a%% *}" "${a#* }" </dev/null; asked=$((asked+1))
  done
  tick
}
round() {
  exec 3>&1
  f=$(answers)
  [ -z "$f" ] || printf '%s\n' "$f" | quoted | xargs sh -c 'find -L "$@" -prune -type f -size -LIMITc' sh 2>/dev/null |
    quoted | xargs sh -c '[ $# -eq 0 ] || tar -c -h -f - "$@"' sh 2>/dev/null
}
"""

_MAIN: Final = r"""
s=$1; mark=MARK; eval "$functions"
queries() { while IFS= read -r a && [ "$a" != . ]; do printf '%s\n' "$a"; done; echo .; }
service_round() {
  a=${1#* }; reader=${a%% *}; a=${a#* }; SERVICE_GROUPS=${a%% *}
  q=$(queries); cd "${a#* }" 2>/dev/null || cd /proc
  printf '%s\n' "$q" | as_reader sh -c "$functions round"
}
any_round() { case $1 in as*) (service_round "$1");; *) (round);; esac; }
z=; command -v gzip >/dev/null 2>&1 && z=z
v=; for t in tar find xargs sed ls head tail; do command -v "$t" >/dev/null 2>&1 || v="$v $t"; done
printf 'symphony-doctor 1\n%s\n%s\nMARK' "$s" "$v"
while IFS= read -r a; do
  if [ -n "$z" ]; then printf z; any_round "$a" | gzip -1c; else printf p; any_round "$a"; fi
  printf '%s' 'MARK'
done
exit 0
"""


WATCH: Final = b"W \n"
"""The line that asks for the processes of servers."""


class Query(Struct, frozen=True):
    """One query to the script. ``paths`` and ``budget`` apply only to logs, ``seconds`` to journald."""

    verb: str
    path: str = ""
    paths: tuple[str, ...] = ()
    budget: int = 0
    seconds: tuple[int, int] | None = None
    as_service: bool = False

    @property
    def lines(self) -> Iterator[str]:
        """Yield the lines to send."""
        if self.seconds is not None:
            yield f"Z {self.seconds[0]} {self.seconds[1]}"
        if self.verb == "G":
            yield f"G {self.budget}"
            yield from (f"g {path}" for path in self.paths)
        else:
            yield f"{self.verb} {self.path}"


class PathStatus(Struct, frozen=True):
    """The status of a path. ``kind`` is a letter from the function ``what`` of the script."""

    kind: str
    readable: bool = True
    link: bool = False


class LogEnd(Struct, frozen=True):
    """The end of a log. ``content`` has the last bytes of a file of ``size`` bytes."""

    status: PathStatus
    inode: int
    size: int
    written_at: float
    content: bytes


class ServerProcess(Struct, frozen=True):
    """A process that may be a server. ``number`` is its PID, and ``words`` are its arguments.

    ``waiting`` counts its threads that wait for a disk. ``cgroup_lines`` are those of its cgroup files for the
    query W, and those of /proc/PID/cgroup for V.
    """

    number: int
    threads: int
    waiting: int
    cgroup_lines: list[str]
    directory: str
    words: list[str]
    started_at: float | None = None
    open_files: OpenFiles = OpenFiles()


class HostFacts(Struct):
    """All that is known of the host's files, by absolute path."""

    status: dict[str, PathStatus] = field(default_factory=dict)
    names: dict[str, tuple[tuple[str, str], ...]] = field(default_factory=dict)
    real: dict[str, str] = field(default_factory=dict)
    entries: dict[str, PathEntry | None] = field(default_factory=dict)
    trees: dict[str, Tree | None] = field(default_factory=dict)
    changed: dict[str, float | None] = field(default_factory=dict)
    sizes: dict[str, int | None] = field(default_factory=dict)
    disks: dict[str, Disk | None] = field(default_factory=dict)
    ports: frozenset[int] | None = None
    processes: tuple[ServerProcess, ...] | None = None
    texts: dict[Query, bytes] = field(default_factory=dict)
    """the answers that are kept as they came"""
    read: set[str] = field(default_factory=set)
    contents: dict[str, bytes] = field(default_factory=dict)
    written: dict[str, float] = field(default_factory=dict)
    logs: dict[str, LogEnd] = field(default_factory=dict)


class AnswerError(ValueError):
    """The output is not a valid answer of the script. The message names the expected part."""


def script(mark: str) -> bytes:
    """Return the script with its limits filled in. It writes the separator ``mark`` after each answer."""
    text = _FUNCTIONS.replace("DEFINE_PUBLIC_KEY", DEFINE_PUBLIC_KEY).replace("CUT_OFF", journald.CUT_OFF.decode())
    for selection in (journald.RECENT, journald.LONG, journald.KERNEL):
        text = text.replace(f"JOURNAL_{selection.verb}", " ".join((str(selection.most_bytes), *selection.options)))
    text = text.replace("MAX_IN_TREE", str(MAX_IN_TREE)).replace("MAX_PROCESSES", str(MAX_PROCESSES))
    text = text.replace("ANSWER_SECONDS", str(ANSWER_SECONDS)).replace("ONLY_USED_FIELDS", journald.ONLY_USED_FIELDS)
    functions = shlex.quote(text.replace("LIMIT", str(FILE_LIMIT + 1)))
    return f"functions={functions}\n{library_function('as_reader')}{_MAIN.replace('MARK', mark)}".encode()


def request(asks: tuple[Query, ...], reader: ServiceUser | None = None) -> bytes:
    """Encode a round of queries."""
    return round_of(chain.from_iterable(query.lines for query in asks), reader)


def round_of(lines: Iterable[str], reader: ServiceUser | None = None) -> bytes:
    """Encode query lines as a round. A ``reader`` answers it instead of root, and starts in its first home."""
    start = "go"
    if reader is not None:
        start = f"as {reader.number} {','.join(map(str, reader.groups))} {reader.homes[0]}"
        lines = [_from_home(line, reader.homes) for line in lines]
    return b"".join(os.fsencode(line) + b"\n" for line in (start, *lines, "."))


def _from_home(text: str, homes: Iterable[str]) -> str:
    """Let the path at the end of a query begin in the reader's home, whose own path can be closed to that user."""
    before, slash, rest = text.partition("/")
    home = next((home for home in homes if f"/{rest}/".startswith(f"{home}/")), None)
    return text if home is None else f"{before}{_HOME}{(slash + rest).removeprefix(home)}"


def add_answers(facts: HostFacts, asks: tuple[Query, ...], data: bytes, homes: Sequence[str] = ()) -> None:
    """Parse the answers to a round into ``facts``. ``homes`` are those of its reader. Raises ``AnswerError``."""
    reader = io.BytesIO(data)
    for ask in asks:
        _add_answer(facts, ask, reader)
    paths = [ask.path for ask in asks if ask.verb == "R"]
    archived = HostFacts()
    _add_archived_files(archived, {_from_home(path, homes) for path in paths}, data[reader.tell() :])
    for path in paths:
        name = _from_home(path, homes)
        if name in archived.contents:
            facts.contents[path] = archived.contents[name]
            facts.written[path] = archived.written[name]


def _add_answer(facts: HostFacts, query: Query, reader: io.BytesIO) -> None:  # noqa: C901, PLR0912 - one case for each verb
    """Read the remote script's answer to one query from ``reader``, and store it in ``facts``.

    The verb of a query is one letter that says what was asked. Raises ``AnswerError`` for a malformed answer.
    """
    # these answers begin with the status of the path; for P, that is all
    if query.verb in {"P", "R", "L"}:
        facts.status[query.path] = _status(_line(reader))
    match query.verb:
        case "R":  # read a file; its content follows in an archive after all answers
            facts.read.add(query.path)
        case "L":  # list a directory
            facts.names[query.path] = _directory_entries(reader)
        case "C":  # the path without links
            facts.real[query.path] = _line(reader)
        case "O":  # type, permissions and owner
            facts.entries[query.path] = _entry(_line(reader), query.path)
        case "Y":  # the same for everything below a directory
            facts.trees[query.path] = _tree(_block(reader))
        case "M":  # ctime
            facts.changed[query.path] = _change_time(_line(reader))
        case "S":  # size in bytes
            size = _line(reader)
            facts.sizes[query.path] = int(size) if re.fullmatch(r"[0-9]{1,18}", size) else None
        case "D":  # space and inodes of the disk
            facts.disks[query.path] = _disk(_line(reader), query.path)
        case "N":  # listening ports
            hexadecimal_ports = re.findall(r"\b[0-9A-F]{4}\b", _line(reader))
            facts.ports = frozenset(int(port, 16) for port in hexadecimal_ports)
        case "V":  # server processes
            facts.processes = server_processes(_block(reader))
        case "J" | "T" | "K" | "U" | "X":  # texts of many lines: journald entries, unit files, a program's output
            facts.texts[query] = _block(reader)
        case "A" | "E" | "I" | "Q":  # texts of one line: user id, a file in /proc, device and inode, public key
            facts.texts[query] = os.fsencode(_line(reader))
        case "G":  # the ends of log files
            facts.logs.update((path, _log(reader)) for path in query.paths)


def _directory_entries(reader: io.BytesIO) -> tuple[tuple[str, str], ...]:
    """Read a listing up to its empty line. Return each name, with the letter for its type that precedes it."""
    return tuple((line[1:], line[0]) for line in iter(partial(_line, reader), ""))


def _change_time(text: str) -> float | None:
    """Parse a ctime from ``stat``: whole Unix seconds, and perhaps a date whose fraction of a second is added."""
    match = re.match(r"(\d{1,20})(?: [-\d]+ [:\d]+(\.\d{1,9}))?", text)
    return float(match.expand(r"\1\2")) if match else None


def server_processes(report: bytes) -> tuple[ServerProcess, ...]:
    """Parse the script's report on the server processes. A record that does not begin with its numbers is skipped.

    Each process has four lines: its numbers, its cgroup lines, its paths and its arguments. Within a line,
    the byte 2 separates the items.
    """
    lines = os.fsdecode(report).split("\n")
    processes = []
    for start in range(0, len(lines) - 3, 4):
        numbers_line, *text_lines = lines[start : start + 4]
        numbers = re.fullmatch(r"(\d{1,10}) (\d{1,16}) (\d{1,16})(?: (\d*) (\d*))?", numbers_line)
        if numbers is None:
            continue
        pid, threads, waiting_threads, boot_time, start_ticks = numbers.groups("")
        cgroup_lines, paths, arguments = (line.rstrip("\2") for line in text_lines)
        directory, *opened = paths.split("\2")
        process = ServerProcess(
            number=int(pid),
            threads=int(threads),
            waiting=int(waiting_threads),
            cgroup_lines=cgroup_lines.split("\2"),
            directory=directory,
            words=arguments.split("\2"),
            started_at=start_time(boot_time, start_ticks),
            open_files=open_files(opened),
        )
        processes.append(process)
    return tuple(processes)


def _line(reader: io.BytesIO) -> str:
    line = reader.readline()
    if not line.endswith(b"\n"):
        raise AnswerError("expected one more line")
    return os.fsdecode(line[:-1])


def _block(reader: io.BytesIO) -> bytes:
    """Read the lines up to one that has only a dot."""
    return b"".join(os.fsencode(line) + b"\n" for line in iter(partial(_line, reader), "."))


def _status(text: str) -> PathStatus:
    if not re.fullmatch(r"[dfpscblnotx][r-][l-]", text):
        raise AnswerError(f"expected the type of a file, found {text[:20]!r}")
    return PathStatus(text[0], text[1] == "r", text[2] == "l")


def _entry(text: str, path: str) -> PathEntry | None:
    """Parse the line of ``ls -ldn`` for a path into its mode, owner and link target; ``None`` for any other text."""
    match = re.match(r"(\S)(\S{9})\S?\s+\d+\s+(\d{1,10})\s+(\d{1,10})\s", text)
    if match is None:
        return None
    type_letter, permission_letters, user, group = match.groups()
    file_type = {"d": stat.S_IFDIR, "l": stat.S_IFLNK}.get(type_letter, stat.S_IFREG)
    # S and T stand for a special bit without the permission to execute
    permissions = int("".join("0" if letter in "-ST" else "1" for letter in permission_letters), 2)
    sticky = stat.S_ISVTX if permission_letters[-1] in "tT" else 0
    _, _, link_target = text.partition(f" {path} -> ")
    return PathEntry(file_type | sticky | permissions, int(user), int(group), link_target)


def _tree(listing: bytes) -> Tree | None:
    """Parse the lines of ``ls`` for all that is below a directory. A line with a plus sign marks it as complete."""
    lines = os.fsdecode(listing).split("\n")
    entries: dict[str, PathEntry] = {}
    for line in lines:
        name = re.search(r" \.(?:/(.*))?$", line)
        if name is not None and (entry := _entry(line, "")) is not None:
            entries[name[1] or ""] = entry
    return Tree(entries, "+" in lines) if entries else None


def _disk(text: str, path: str) -> Disk | None:
    """Parse the script's line about the disk of ``path``; ``None`` if ``df`` has failed.

    The line is ``SOURCE TOTAL USED FREE PERCENT% MOUNT_POINT INODES FREE_INODES TYPE|DIRECTORY_INODE CTIME``, with
    sizes in KiB. The parts after the mount point come from ``stat``, and are missing if that has failed.
    """
    sizes = re.search(r"\s(\d{1,16})\s+(?P<used>\d{1,16})\s+(?P<free>-?\d{1,16})\s+\S{1,4}%\s+", text)
    if sizes is None:
        return None
    source = text[: sizes.start()].strip()
    used_bytes = int(sizes["used"]) * 1024
    free_bytes = max(0, int(sizes["free"])) * 1024
    mount_text, _, directory_text = text[sizes.end() :].rpartition("|")
    mount = re.fullmatch(r"(.*) (\d{1,20}) (\d{1,20}) (\S.*)", mount_text.strip())
    mounted_at, inodes, free_inodes, file_system_type = mount.groups() if mount else (mount_text.strip(), 0, 0, "")
    nfs_path = shared_directory(
        file_system_type, source, mounted_at, path
    )  # the path on the NFS server; empty without NFS
    device = device_of(source)
    inode = _inode(directory_text, source)
    return Disk(used_bytes + free_bytes, free_bytes, nfs_path, int(inodes), int(free_inodes), mounted_at, device, inode)


def _inode(text: str, source: str) -> str:
    """Parse the inode and the ctime of a directory into its identifier on a file server; empty if it has none."""
    match = re.fullmatch(r"(\d{1,20}) (\d{1,20}) [-\d]+ [:\d]+\.(\d{9})\b.*", text)
    if match is None:
        return ""
    inode, seconds, nanoseconds = map(int, match.groups())
    return inode_of(inode, seconds * 1_000_000_000 + nanoseconds, source)


def _log(reader: io.BytesIO) -> LogEnd:
    """Read the answer about one log: a line with its status and four numbers, then its last bytes."""
    status, *numbers = _line(reader).split(" ")
    if len(numbers) != 4 or not all(re.fullmatch(r"[0-9]{1,20}", number) for number in numbers):  # noqa: PLR2004 - as printed
        raise AnswerError("expected the size of a log")
    inode, size, written_at, sent_bytes = map(int, numbers)
    content = reader.read(sent_bytes)
    if len(content) != sent_bytes:
        raise AnswerError("the log is incomplete")
    # the script pads a log that shrank meanwhile with zeros; in a packed file, trailing zeros can be data
    text = content if packing_of(content) else content.rstrip(b"\0")
    return LogEnd(_status(status), inode, size, float(written_at), text)


def _add_archived_files(facts: HostFacts, asked: set[str], data: bytes) -> None:
    """Extract the requested regular files from the archive into ``facts``. Ignore all other members."""
    if not data:
        return
    try:
        # one archive follows another where the names of the files are too many for one command line
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:", ignore_zeros=True) as archive:
            for member in archive:
                written_at = float(int(member.mtime))  # whole seconds, as for local files; BSD tar can send fractions
                path = f"/{member.name.lstrip('/')}"
                if path not in asked:
                    continue
                content = _content_of(archive, member, facts)
                if content is not None:
                    facts.contents[path] = content
                    facts.written[path] = written_at
    except (tarfile.TarError, OSError, EOFError, ValueError, ArithmeticError, LookupError) as error:
        raise AnswerError(f"expected a tar archive: {error}") from None


def _content_of(archive: tarfile.TarFile, member: tarfile.TarInfo, facts: HostFacts) -> bytes | None:
    """Return the content of a file in an archive; ``None`` if it is too large, or not a regular file.

    A file with two names is sent once. Its second name is a hard link, whose content is in ``facts`` already.
    """
    file = archive.extractfile(member) if member.isreg() else None
    if file is not None and member.size <= FILE_LIMIT:
        return file.read()
    if member.islnk():
        return facts.contents.get(f"/{member.linkname.lstrip('/')}")
    return None
