# Helper for scripts: `need PROGRAM PACKAGE` installs the Debian package if the program is missing.
need() {
    command -v "$1" >/dev/null 2>&1 && return
    printf 'installing %s\n' "$2" >&2
    apt-get update -qq && apt-get install -y -qq "$2" >/dev/null
}
