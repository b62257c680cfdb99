#!/usr/bin/env python3
"""Lists the names that users of a release rely on, from its binary and its source tree.

    tests/releases/record_interface.py BINARY SOURCE tests/releases/VERSION

Writes interface.txt, and never replaces it. Add the file to `LISTS` in interface.rs.
"""

import re
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path


def help_of(binary: Path, command: list[str]) -> str:
    return subprocess.check_output([binary, *command, "--help"], text=True, env={})


def flags_in(text: str) -> list[str]:
    # The help of `redis-server` indents by two, and has the placeholder --emberkeep-NAME.
    defined = re.findall(r"^(?:  (-\w), | {6}| {2})(--[a-z\d-]+)(?![\w-])", text, re.MULTILINE)
    return [flag for pair in defined for flag in pair if flag] + re.findall(r"\[alias\w*: (--[\w-]+)", text)


def command_line(binary: Path, command: list[str]) -> Iterator[str]:
    text = help_of(binary, command)
    yield " ".join(["command", *command, *flags_in(text)])
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    if not command and not listed:
        # Since 0.3.0, the main help groups the commands by task.
        listed = text.partition("\nRun a server:\n")[2].partition("\nOptions:\n")[0]
    for name in re.findall(r"^  (\S+)", listed, re.MULTILINE):
        if name != "help":
            yield from command_line(binary, [*command, name])


def read(source: Path, pattern: str) -> str:
    return "\n".join(path.read_text() for path in source.glob(pattern))


def environment(binary: Path, source: Path) -> Iterator[str]:
    code = "".join(read(source, f"src/{files}.rs") for files in ("name", "cli/*", "observe/*"))
    for name in re.findall(r'(?:env::var(?:_os)?\(|(?:ENV_\w+|VARIABLE): &str = )"(\w+)"', code):
        # Only tests read this one.
        if name != "BLESS":
            yield f"variable {name}"
    everywhere = read(source, "src/**/*.rs") + read(source, "client/src/**/*.rs")
    yield from (f"variable {name}" for name in re.findall(r'input::variable\("(\w+)"', everywhere))
    if other_names := re.search(r"const OTHER_NAMES.*", code):
        yield from (f"setting {name}" for name in re.findall(r'"([A-Z_]+)"', other_names[0]))
        for flag in re.findall(r"^      --([\w-]+)", help_of(binary, ["serve"]), re.MULTILINE):
            if flag != "config":
                yield "setting EMBERKEEP_" + flag.upper().replace("-", "_")


def routes(source: Path) -> Iterator[str]:
    table = read(source, "src/http/routes.rs")
    for name, text in re.findall(r'const (\w+_PATH): &str = (".*");', read(source, "src/name.rs")):
        table = table.replace(f"name::{name}", text)
    for method, path in re.findall(r'^    ([A-Z]+) "(/.*?)",', table, re.MULTILINE):
        yield f"http {method} {path}"
    # The first release has an axum router in place of the table.
    router = read(source, "src/http/mod.rs")
    if values := re.search(r"let values = (.*?);", router, re.DOTALL):
        router = router.replace("values()", values[1])
    for path, handlers in re.findall(r'\.route\("(.*?)", (.*)', router):
        for method in re.findall(r"\b(get|head|put|post|patch|delete)\(", handlers):
            yield f"http {method.upper()} {path}"
    for path in re.findall(r'"(/\S+)" => \w+::', read(source, "src/http/grpc/mod.rs")):
        yield f"grpc {path}"


def metrics(source: Path) -> Iterator[str]:
    row = r'^    (Gauge|Counter|Histogram) "(\w+)" \[(.*?)\]'
    for kind, name, labels in re.findall(row, read(source, "src/metrics/list.rs"), re.MULTILINE):
        prefix = "" if name.startswith("process_") else "emberkeep_"
        yield " ".join(["metric", prefix + name, kind.lower(), *re.findall(r"\w+", labels)])


def redis_commands(binary: Path, source: Path) -> Iterator[str]:
    arguments = [str(binary), "--port=0", "--resp-port=0"]
    with (
        tempfile.TemporaryDirectory() as scratch,
        subprocess.Popen(arguments, cwd=scratch, env={}, stdout=subprocess.PIPE, text=True) as server,
    ):
        try:
            found = (re.search(r"redis +on 127\.0\.0\.1:(\d+)", line) for line in server.stdout or [])
            port = int(next(filter(None, found))[1])
            with socket.create_connection(("127.0.0.1", port), 60) as connection:
                connection.sendall(b"COMMAND LIST\r\nQUIT\r\n")
                names = re.findall(r"^\$\d+\n(.+)", connection.makefile().read(), re.MULTILINE)
        finally:
            server.kill()
    yield from (f"redis {name.upper()}" for name in names if "|" not in name)
    table = read(source, "src/resp/**/*.rs").partition("static SUBCOMMANDS")[2].partition("];")[0]
    for command, rows in re.findall(r'^    \("(\w+)", &\[(.*?)\]\),$', table, re.DOTALL | re.MULTILINE):
        yield from (f"redis {command} {word}" for word in re.findall(r'row\("(.*?)"', rows))


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    binary, source, out = (Path(argument).resolve() for argument in sys.argv[1:])
    lines = {
        *command_line(binary, []),
        *environment(binary, source),
        *routes(source),
        *metrics(source),
        *redis_commands(binary, source),
    }
    out.mkdir(exist_ok=True)
    with (out / "interface.txt").open("x") as file:
        file.writelines(f"{line}\n" for line in sorted(lines))


if __name__ == "__main__":
    main()
