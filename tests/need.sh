# Helper for scripts: `need PROGRAM PACKAGE` installs the Debian package if the program is missing.
need() {
    command -v "$1" >/dev/null 2>&1 && return
    printf 'installing %s\n' "$2" >&2
    (
        # Checks may run side by side, and apt refuses a second caller.
        flock --wait 900 9 || { echo "another check has been installing packages for 15 minutes" >&2; exit 1; }
        # Debian starts the servers that it installs, unless this file forbids it. The tests start their own.
        policy=/usr/sbin/policy-rc.d
        if [ ! -e $policy ]; then
            trap 'rm -f $policy' EXIT
            printf '#!/bin/sh\nexit 101\n' > $policy && chmod 755 $policy
        fi
        apt-get update -qq && apt-get install -y -qq "$2" >/dev/null
    ) 9< /etc/apt
}

# `want PROGRAM PACKAGE` takes a program that Debian lacks from conda-forge, if micromamba is installed, and adds it to
# PATH. Tests that need the program are skipped without it.
want() {
    command -v "$1" >/dev/null 2>&1 && return
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/cairn/$2
    if [ ! -x "$prefix/bin/$1" ] && command -v micromamba >/dev/null 2>&1; then
        printf 'installing %s\n' "$2" >&2
        micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "$2" >&2 || true
    fi
    if [ -x "$prefix/bin/$1" ]; then export PATH=$PATH:$prefix/bin; else printf '%s is missing\n' "$1" >&2; fi
}

# `unpack NAME PACKAGE…` extracts Debian packages, and the packages that they need and the machine lacks, into a cache.
# It prints that directory. Unlike an installation, this adds no service, user or rule to the machine.
unpack() {
    local root=${XDG_CACHE_HOME:-$HOME/.cache}/cairn/$1
    [ -d "$root" ] || (
        printf 'unpacking %s\n' "${*:2}"
        flock --wait 900 9 || { echo "another check has been installing packages for 15 minutes"; exit 1; }
        [ ! -d "$root" ] || exit 0
        rm -rf "$root.new" && mkdir -p "$root.new/archives/partial" && apt-get update -qq &&
            apt-get install -y -qq --download-only --reinstall --no-install-recommends \
                -o APT::Sandbox::User=root -o Dir::Cache::Archives="$root.new/archives" "${@:2}" > /dev/null || exit
        for archive in "$root.new"/archives/*.deb; do dpkg-deb --extract "$archive" "$root.new" || exit; done
        rm -r "$root.new/archives" && mv "$root.new" "$root"
    ) 9< /etc/apt >&2 || return
    echo "$root"
}
