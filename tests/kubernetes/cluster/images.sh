# Container images, made from this machine's files.

# pack_image ROOT TAR CONFIGURATION-AS-JSON NAME...: a Docker archive with one layer.
pack_image() {
    local stage
    stage=$(mktemp -d -p "$state")
    tar -C "$1" --owner=0 --group=0 -cf "$stage/layer.tar" .
    jq -n --arg arch "$(dpkg --print-architecture)" --argjson config "$3" \
        --arg layer "sha256:$(openssl dgst -sha256 -r "$stage/layer.tar" | cut -d' ' -f1)" \
        '{architecture: $arch, os: "linux", config: ({Env: ["PATH=/usr/bin:/bin"]} + $config),
          rootfs: {type: "layers", diff_ids: [$layer]}}' > "$stage/config.json"
    jq -n '[{Config: "config.json", RepoTags: $ARGS.positional, Layers: ["layer.tar"]}]' --args "${@:4}" > "$stage/manifest.json"
    tar -C "$stage" -cf "$2" manifest.json config.json layer.tar
    rm -r "$stage"
}

load_image() {
    local n
    [ -f "$1" ] || fail "$1 is not a file"
    for n in $(node_numbers); do
        if running "host-$n"; then
            on_node "$n" ctr --namespace k8s.io images import - < "$1" > /dev/null
        else
            say "host-$n is down, and does not get the image"
        fi
    done
}

# begin_image USER ID: starts an image with BusyBox in $image.
begin_image() {
    local busybox=$tools/debian/bin/busybox applet
    image=$(mktemp -d -p "$state")
    chmod 755 "$image"
    mkdir -p "$image"/{bin,etc,tmp,usr/bin}
    chmod 1777 "$image/tmp"
    for applet in $("$busybox" --list); do ln -s ../usr/bin/busybox "$image/bin/$applet"; done
    add_programs /usr/bin "$busybox"
    printf '%s\n' root:x:0:0::/:/bin/sh "$1:x:$2:$2::/:/bin/sh" > "$image/etc/passwd"
    printf '%s\n' root:x:0: "$1:x:$2:" > "$image/etc/group"
}

# add_programs DIRECTORY PROGRAM...: copies programs into the image, with their libraries.
add_programs() {
    local library
    install --strip -D -t "$image$1" "${@:2}"
    for library in $(ldd "${@:2}" | grep -oP '/\S+(?= \(0x)' | sort -u); do install -D "$library" "$image$library"; done
}

# finish_image CONFIGURATION-AS-JSON NAME...
finish_image() {
    pack_image "$image" "$image.tar" "$@"
    load_image "$image.tar"
    rm -r "$image" "$image.tar"
}

# Stands in for deploy/container/Dockerfile, which takes minutes to build. The second name is the target of upgrades,
# and the third is the one in deploy/kubernetes.
cairn_image() {
    begin_image cairn 10001
    add_programs /usr/bin "$1/cairn" "$1/cairnd"
    install -m 644 -D -t "$image/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
    finish_image '{"User": "10001:10001", "Cmd": ["cairnd", "--help"]}' lab.invalid/cairn:{1,2} \
        "$(sed -n 's/^ *image: //p' "$here/../../deploy/kubernetes/found.yaml")"
}

postgres_image() {
    local home
    home=$(ls -dv /usr/lib/postgresql/*/bin/initdb 2> /dev/null | tail -n 1) || skip "PostgreSQL is not installed"
    home=${home%/bin/initdb}
    begin_image postgres 999
    add_programs "$home/bin" "$home"/bin/{postgres,initdb,psql,pgbench,pg_isready,pg_amcheck}
    add_programs "$home/lib" "$home"/lib/{plpgsql,dict_snowball,amcheck}.so
    tar -C / -c --exclude man "usr/share/postgresql/${home##*/}" usr/share/zoneinfo/{UTC,Etc} | tar -C "$image" -x
    install "$here/images/start-postgres" "$image/usr/bin/"
    finish_image "$(jq -n --arg path "PATH=$home/bin:/usr/bin:/bin" '{User: "999:999", Cmd: ["start-postgres"],
        StopSignal: "SIGINT", Env: [$path, "PGDATA=/data/postgres", "PGHOST=127.0.0.1"]}')" lab.invalid/postgres:1
}
