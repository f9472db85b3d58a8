# The functions of tests/services/run that run on the machines.
# shellcheck shell=bash

install_programs() {
    apt-get install -y --no-install-recommends systemd systemd-sysv dbus procps iproute2 iptables fuse3 python3 busybox-static \
        docker.io docker-compose podman netavark conntrack redis-server postgresql mariadb-server curl ./*.deb
    mkdir updates
    (cd updates && apt-get download mariadb-server redis-server "postgresql-$(ls /etc/postgresql)")
    printf '%s\n' '[mysqld]' 'bind-address = *' 'skip-name-resolve' > /etc/mysql/mariadb.conf.d/99-network.cnf
    printf '%s\n' 'bind * ::*' 'requirepass secret' 'appendonly yes' 'appendfsync always' >> /etc/redis/redis.conf
    echo "listen_addresses = '*'" | tee -a /etc/postgresql/*/main/postgresql.conf
    echo 'host all all samenet trust' | tee -a /etc/postgresql/*/main/pg_hba.conf

    # These machines are containers themselves.
    echo 'c /dev/fuse 0666 - - - 10:229' > /etc/tmpfiles.d/fuse.conf
    printf '%s\n' '[containers]' 'pids_limit = 0' 'default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]' \
        '[engine]' 'runtime = "runc"' > /etc/containers/containers.conf

    # The image's user is not root, and owns its volume.
    install -d -o 1234 image/data
    # shellcheck disable=SC2046
    cp -L --parents /usr/bin/redis-server /bin/busybox $(ldd /usr/bin/redis-server | grep -o '/[^ ]*') image
    printf '%s\n' 'dir /data' 'requirepass secret' 'appendonly yes' 'appendfsync always' > image/redis.conf
    install -D -m 644 /dev/stdin shop/docker-compose.yml <<'END'
services:
  db:
    image: localhost/redis
    restart: unless-stopped
    ports: ["6383:6379"]
    volumes: [{ type: volume, source: data, target: /data }]
  web:
    image: localhost/redis
    restart: unless-stopped
    depends_on: [db]
    command: busybox httpd -f -p 8080 -h /data
    stop_signal: SIGKILL
    volumes: ["data:/data:ro"]
volumes:
  data:
END
}

# A project as people write them: PostgreSQL in a named volume, and a program with ./data that waits for it.
install_site() {
    local bin
    bin=$(echo /usr/lib/postgresql/*/bin)
    install -d -o 1234 database/data site/data
    install -d -m 1777 database/tmp database/var/run/postgresql
    # shellcheck disable=SC2046
    cp -rL --parents "$bin"/{initdb,postgres,pg_isready} "$bin"/../lib/{plpgsql,dict_snowball}.so /usr/share/postgresql/[0-9]* \
        /usr/share/zoneinfo/UTC $(ldd "$bin"/{initdb,postgres,pg_isready} | grep -o ' /[^ ]*\|/lib64/[^ ]*' | sort -u) database
    install -D /bin/busybox database/bin/sh
    install -D -m 644 /dev/stdin database/etc/passwd <<< 'postgres:x:1234:1234::/data:/bin/sh'
    install /dev/stdin database/start <<END
#!/bin/sh -e
[ -e /data/db ] || { $bin/initdb -D /data/db -A trust && echo 'host all all all trust' >> /data/db/pg_hba.conf; }
exec $bin/postgres -D /data/db -c listen_addresses=* -c dynamic_shared_memory_type=sysv
END
    cat > site/compose.yaml <<END
services:
  db:
    image: localhost/database
    restart: unless-stopped
    stop_signal: SIGINT
    ports: ["5433:5432"]
    volumes: ["db:/data"]
    healthcheck: { test: [CMD, $bin/pg_isready], interval: 2s, retries: 30 }
  web:
    image: localhost/redis
    restart: unless-stopped
    depends_on: { db: { condition: service_healthy } }
    ports: ["6385:6379"]
    volumes: ["./data:/data"]
volumes:
  db:
END
}

# The unit that the generator of Podman 5.8 writes for a quadlet.
install_quadlet() {
    install -d -o 1234 quadlet
    cat > /etc/systemd/system/quadlet.service <<'END'
[Service]
Environment=PODMAN_SYSTEMD_UNIT=%n
KillMode=mixed
Delegate=yes
Type=notify
NotifyAccess=all
ExecStart=/usr/bin/podman run --name systemd-%N --replace --rm --cgroups=split --sdnotify=conmon -d \
    --env "NOTE=two words" -v /srv/quadlet:/data --publish 6384:6379 localhost/redis
ExecStop=/usr/bin/podman rm -v -f -i systemd-%N
ExecStopPost=-/usr/bin/podman rm -v -f -i systemd-%N
END
}

# `build_database RELEASE` stands for a pull.
build_database() {
    tar --sort=name --numeric-owner -C database -c . | docker import -c 'USER 1234' -c "ENV RELEASE=$1" -c 'CMD ["/start"]' - localhost/database
}

# The images' user 1234 has a name on each machine, which has another number on the other one.
build_images() {
    if [ "$HOSTNAME" = h1 ]; then useradd -u 1234 first; else useradd -u 1234 second && useradd -u 1235 first; fi
    build_database old
    for engine in docker podman; do
        tar --sort=name --numeric-owner -C image -c . | $engine import -c 'USER 1234' -c 'VOLUME /data' -c 'CMD ["redis-server", "/redis.conf"]' - localhost/redis
    done
}

start_node() {
    cairn-setup "$@"
}

redis() {
    REDISCLI_AUTH=secret redis-cli -e -p "$@"
}

write_data_without_cairn() {
    docker run -d --name db --restart always -p 6381:6379 -v data:/data localhost/redis
    # Only this machine has an override of its own.
    echo 'services: { web: { hostname: mine } }' > shop/docker-compose.override.yml
    (cd shop && docker-compose up -d)
    for port in 6379 6381 6383; do eventually redis $port set counter 1000; done
    runuser -u postgres -- psql -c 'create table counter as select 1000 as n'
    mariadb -e "create database shop; create table shop.counter as select 1000 as n; create user client; grant all on shop.* to client"
    (cd site && docker-compose up -d)
    eventually psql -h 127.0.0.1 -p 5433 -U postgres -c 'create table counter as select 1000 as n'
    eventually redis 6385 set counter 1000
}

# `add APPLICATION [FLAG…]` is all that a user types on each machine.
add() {
    set -- "$@" --notify 'curl -fsS --max-time 10 --json @- http://10.78.0.4:8000/'
    case $1 in
        cache) bash -e readme.sh ;;
        redis) cairn service add "$@" --address fd78::51/64 --state /var/lib/redis --unit redis-server ;;
        postgres) cairn service add "$@" --address 10.78.0.52/24 --state /var/lib/postgresql/*/main --unit "postgresql@$(ls /etc/postgresql)-main" ;;
        docker) cairn service add "$@" --address 10.78.0.53/24 -- docker run -d --name db --restart always -p 6381:6379 -v data:/data localhost/redis ;;
        podman) cairn service add "$@" --address 10.78.0.54/24 -- podman run --rm --name db -p 6382:6379 -v data:/data localhost/redis ;;
        shop) cairn service add "$@" --address 10.78.0.55/24 --compose shop ;;
        mariadb) cairn service add "$@" --address 10.78.0.56/24 --state /var/lib/mysql --unit mariadb ;;
        quadlet) cairn service add "$@" --address 10.78.0.57/24 --state /srv/quadlet --unit quadlet ;;
        site) cairn service add "$@" --address 10.79.0.58/24 --compose site --state /srv/site/ ;;
    esac
}

unit_that_would_bypass_the_override_is_refused() {
    printf '%s\n' '[Service]' "WorkingDirectory=$PWD/shop" 'ExecStart=docker-compose -f docker-compose.yml up' \
        '[Install]' 'WantedBy=multi-user.target' > /etc/systemd/system/shop.service
    systemctl enable shop
    exits 2 add shop |& grep "systemctl disable --now 'shop.service'"
    systemctl disable --now shop
}

unit_whose_container_would_escape_is_refused_with_the_command_that_works() {
    printf '%s\n' '[Service]' 'ExecStart=/usr/bin/docker run --rm -e "A=b c" -v /srv/escape:/data localhost/redis' \
        > /etc/systemd/system/escape.service
    install -d -o 1234 escape
    exits 2 cairn service add escape --state /srv/escape/ --every 1s --unit escape 2> refusal
    sed -n 's/.*and then `\(.*\)`$/\1/p' refusal | bash -ex
    docker exec "$(docker ps --quiet --filter label=cairn.slice)" busybox env | grep -x 'A=b c'
    cairn service rm escape
    cairn rm escape --yes

    docker volume create named
    define_unit escape 'ExecStart=/usr/bin/docker run --rm -v named:/data localhost/redis'
    local state=--state=/var/lib/docker/volumes/named/_data/
    exits 2 cairn service add named $state -- docker run -v named:/data localhost/redis |& grep 'copied into itself'
    exits 2 cairn service add named $state --unit escape |& grep 'add named -- /usr/bin/docker run'
}

# `define_unit NAME LINE…`
define_unit() {
    printf '%s\n' '[Service]' "${@:2}" > "/etc/systemd/system/$1.service"
    systemctl daemon-reload
}

hidden_containers_of_a_unit_are_refused_or_reported() {
    local add=(cairn service add hidden --state /srv/hidden/ --unit hidden) ending
    local run='docker run -d --rm --name hidden --stop-signal KILL localhost/redis busybox sleep 1d'
    mkdir hidden
    define_unit hidden "ExecStartPre=$run" 'ExecStart=sleep 1d'
    exits 2 "${add[@]}" |& grep 'could run twice'
    printf '%s\n' "$run" > prepare.sh
    define_unit hidden WorkingDirectory=/srv 'ExecStartPre=sh prepare.sh' 'ExecStart=sleep 1d'
    exits 2 "${add[@]}" |& grep 'could run twice'
    # The command alone would name another project.
    define_unit hidden Environment=COMPOSE_PROJECT_NAME=prod WorkingDirectory=/srv/shop 'ExecStart=docker-compose up'
    exits 2 "${add[@]}" |& grep 'COMPOSE_PROJECT_NAME in DIR/.env'

    define_unit hidden ExecStart=/srv/hide 'ExecStopPost=-docker rm --force hidden'
    for ending in 'docker wait hidden' 'docker logs -f hidden | logger' 'exec sleep 1d'; do
        # Only its processes give away a script that waits with the engine.
        printf '%s\n' '#!/bin/sh' "$([[ $ending == docker* ]] && echo '. /srv/prepare.sh' || echo "$run")" "$ending" |
            install /dev/stdin hide
        systemctl start hidden
        eventually pgrep --full "^(${ending%% |*}|sleep 1d)$"
        exits 2 "${add[@]}" |& grep 'could run twice'
        systemctl stop hidden
    done
    # A script that does not run yet is found after its start.
    "${add[@]}" |& grep 'with a standby it could run twice'
    eventually journalctl --unit cairn-run@hidden --grep 'can neither pause nor stop'
    cairn service rm hidden
    cairn rm hidden --yes
}

files_that_root_would_run_for_a_user_are_named() {
    local add=(cairn service add weak --state /srv/weak/ --dry-run) warning='root will run /srv/script.py, which user 1234'
    mkdir weak
    install -o 1234 /dev/null script.py
    "${add[@]}" --notify 'python3 /srv/script.py' -- true |& grep "$warning"
    define_unit weak ExecStart=/srv/script.py
    "${add[@]}" --unit weak |& grep "$warning"
    chmod a-x script.py
    "${add[@]}" -- python3 -u script.py |& grep "$warning"
    "${add[@]}" --health 'test -f /srv/script.py' -- true |& exits 1 grep 'root will run'
    define_unit weak 'ExecStart=python3 /srv/script.py' User=first
    "${add[@]}" --unit weak |& exits 1 grep 'root will run'
}

project_whose_database_has_used_up_its_restarts_fails_health() {
    install -D -m 644 /dev/stdin broken/Dockerfile <<< 'FROM localhost/redis'
    cat > broken/compose.yaml <<'END'
services:
  db: { image: localhost/redis, command: busybox false, restart: "on-failure:3", volumes: ["db:/data"] }
  web: { build: ., command: busybox sleep 1d, stop_signal: KILL, volumes: ["./data:/data"] }
volumes:
  db:
END
    cairn service add broken --compose broken |& tee listing
    grep -E '^db +/data +the volume db +yes' listing
    grep 'not saved: /srv/broken/data; to save it, pass --state /srv/broken/' listing
    grep 'rollback. reaches the last 2 versions, which may cover only' listing
    eventually sh -c 'cairn apps | grep "broken.db.1 has used up its restarts"'
    exits 1 cairn cluster health
    # A standby checks for the image that Compose has named itself.
    docker image inspect "$(cairn outline broken | python3 -c 'import json, sys; print(*json.load(sys.stdin)["built"])')"
    cairn service rm broken
    cairn rm broken --yes
}

mounts_are_listed_and_a_warning_stands_until_they_are_marked() {
    local command=(cairn service add mounts --state /srv/mounts/)
    local run=(-- docker run --user 0 --stop-signal KILL -v /srv/mounts:/state -v /srv/cache:/cache localhost/redis busybox sleep 1d)
    "${command[@]}" "${run[@]}" |& tee listing
    grep -E '/state +/srv/mounts +yes' listing
    grep 'not saved: /srv/cache; .* --disposable /srv/cache' listing
    cairn apps | grep 'mounts does not save /srv/cache and the anonymous volume /data'
    "${command[@]}" --disposable cache --disposable /data "${run[@]}" |& exits 1 grep 'not saved'
    cairn apps | exits 1 grep 'does not save'
    cairn service rm mounts
    cairn rm mounts --yes
}

mistakes_are_refused_with_a_remedy() {
    exits 4 cairn service add x --state /srv/x/ --address 10.78.0.4/24 -- true |& grep 'another machine'
    exits 4 cairn service add x --state /srv/x/ --address fd78::4/64 -- true |& grep 'another machine'
    AWS_SESSION_TOKEN=x cairn service add x --state /srv/x/ --to s3://x --dry-run -- true |& grep 'credentials that expire'
    exits 2 add docker |& grep 'docker stop db && docker rm db'
    exits 2 cairn service add x --state /var/lib/postgresql --unit postgresql |& grep 'name one of them: postgresql@'
    exits 2 cairn service add x -- docker start -a db |& grep 'docker run'
    exits 2 cairn service add x --state /srv/x/ -- docker run -v /srv/y:/data localhost/redis |& grep 'mounts /srv/x'
    exits 2 cairn service add x --state /srv/x/ --address 10.78.0.1/24 -- true |& grep 'own address'
    exits 2 cairn service add x --state /srv/x/ --address 10.78.0.9/24 --lease 4s -- true |& grep 'raise --lease'
    exits 2 cairn service add x --state /var/lib/redis --user nobody -- true |& grep 'chown -R nobody'
    exits 2 cairn service add x --state /srv/x/ -- true $'\xff' |& grep UTF-8
    mv /dev/fuse /dev/hidden
    exits 1 add redis --sync |& grep modprobe
    mv /dev/hidden /dev/fuse
    add redis --dry-run | grep AssertPathExists
    exits 1 grep -rl 'Written by Cairn' /etc/systemd/system
    systemctl is-active redis-server
    docker stop db && docker rm db
}

arguments_arrive_unchanged_and_a_removal_keeps_the_data() {
    # shellcheck disable=SC2016
    local words=('a  b' '"' "'" "\\" '%n' '$HOME' '${HOME}' $'one\ntwo' ';' '' 'ü') state='/srv/a %n $b' first
    # shellcheck disable=SC2016
    local script='printf "%s|" "$@" > "$CAIRN_STATE/words"; grep ^Cap[PEA] /proc/self/status > "$CAIRN_STATE/rights"; exec sleep 1d'
    local command=(cairn service add my/odd-one --state "$state/" --user nobody --address 10.78.0.60 -- sh -c "$script" sh)
    "${command[@]}" old
    "${command[@]}" "${words[@]}"
    first=$(pgrep -u nobody -x sleep)
    "${command[@]}" "${words[@]}" | grep ^kept
    [ "$(pgrep -u nobody -x sleep)" = "$first" ]
    cairn service rm my/odd-one
    exits 3 cairn service rm my/odd-one
    cairn rm my/odd-one --yes
    printf '%s|' "${words[@]}" | cmp - "$state/words"
    [ "$(grep -c '0\{16\}$' "$state/rights")" = 3 ]
    ip address | exits 1 grep 10.78.0.60
}

root_program_cannot_change_addresses_unless_root_is_named() {
    local command=(cairn run rights --state /srv/rights/ --address 10.78.0.60 --restarts 0)
    "${command[@]}" -- sh -c '! ip link set lo up' |& grep 'not permitted'
    "${command[@]}" --user root -- sh -c 'ip link set lo up > /srv/rights/done'
    cairn rm rights --yes
}

service_with_a_bucket_continues_on_an_empty_disk() {
    local command=(cairn service add solo --state /srv/solo/data/ --to /srv/bucket --user redis --
        redis-server --port 6390 --dir /srv/solo/data --appendonly yes)
    mkdir /srv/bucket
    exits 2 "${command[@]}"
    CAIRN_GLOBAL_KEY=$(cairn global key)
    export CAIRN_GLOBAL_KEY
    "${command[@]}" | grep 'is saved to /srv/bucket'
    redis-cli -p 6390 set answer 42
    runuser -u redis -- sh -c 'cat /etc/cairn/secrets/solo.env; systemctl show cairn-run@solo; true' | exits 1 grep cairn-global:
    cairn service rm solo
    rm -r /srv/solo
    "${command[@]}"
    [ "$(redis-cli -p 6390 get answer)" = 42 ]
    cairn service rm solo
}

much_larger_files_are_replaced_only_on_request() {
    local to command
    mkdir fresh larger.bucket
    echo fresh > fresh/data
    for to in '' '--to /srv/larger.bucket --unencrypted'; do
        # shellcheck disable=SC2206
        command=(cairn service add larger --state /srv/larger/data/ $to)
        # shellcheck disable=SC2086
        cairn save larger fresh $to
        mkdir -p larger/data
        head -c 70M /dev/zero > larger/data/data
        exits 4 "${command[@]}" -- sleep 1d |& tee refusal
        grep '^version 1 of larger  *6 B  *1 ' refusal
        grep -F "cairn rollback larger --files /srv/larger/data/${to:+ $to}" refusal
        echo n | exits 1 script -qec "${command[*]} -- sleep 1d" /dev/null | grep -F '[y/N]'
        [ "$(ls -A larger)" = data ]
        exits 1 test -e /etc/systemd/system/cairn-run@larger.service
        "${command[@]}" --yes -- sleep 1d
        "${command[@]}" -- sleep 1d | grep ^kept
        grep fresh larger/data/data
        [ "$(stat -c %s larger/data.replaced/data)" = $((70 << 20)) ]
        cairn service rm larger
        rm -r larger
    done
    cairn rm larger --yes
}

failed_start_is_reported() {
    local run=(docker run --user 0 --stop-signal KILL -v /srv/leaky:/state localhost/redis busybox sh -c)
    exits 1 cairn service add leaky --state /srv/leaky/ --restarts 0 -- "${run[@]}" 'echo no licence; exit 3' |& grep ': no licence'
    cairn service rm leaky
    cairn rm leaky --yes
}

script_that_runs_a_container_beside_the_state_is_reported() {
    install /dev/stdin start <<< $'#!/bin/sh\ndocker run --rm localhost/redis'
    cairn service add script --state /srv/script/ --sync --every 1s -- ./start |& grep 'is still empty'
    eventually journalctl --unit cairn-run@script --grep 'add --container'
    cairn apps | grep 'script has no version'
    cairn service rm script
    cairn rm script --yes
}

udp_client_that_sends_before_the_start_reaches_the_container() {
    local socket='import socket, time; s = socket.socket(type=socket.SOCK_DGRAM)' client
    python3 -c "$socket"$'\nwhile True: s.sendto(b"hello", ("10.78.0.61", 5353)); time.sleep(0.02)' &
    client=$!
    cairn service add udp --state /srv/udp/ --address 10.78.0.61 -- podman run --user 0 --stop-signal KILL -p 5353:53/udp \
        -v /usr:/usr:ro -v /srv/udp:/data localhost/redis \
        python3 -c "$socket; s.bind(('', 53)); open('/data/got', 'wb', 0).write(s.recv(5)); time.sleep(3600)"
    eventually grep hello udp/got
    kill "$client"
    cairn service rm udp
    cairn rm udp --yes
}

# An engine reports success for the start of a container that it believes to be running.
until_engines_notice_the_fence() {
    eventually exits 1 pgrep -x 'redis-server|postgres|mariadbd'
    eventually sh -c '! docker ps --quiet | grep .'
    # In cgroup v2 the fence also kills Podman's monitor, which this call may report as an error.
    podman stop --time 0 db || true
}

standby_cannot_start_a_second_copy() {
    exits 1 systemctl start redis-server
    exits 1 docker start db
    podman start db && return 1
    (cd shop && exits 1 docker-compose up -d)
    exits 1 pgrep -x 'redis-server|postgres'
}

# The database stays down: until its stop, it would reply to the client at this machine's own address.
standby_stops_a_project_without_the_override() {
    # Compose 1 would carry the volumes of the former containers over.
    cd shop && docker-compose down
    docker-compose --file docker-compose.yml run -d --name task --no-deps web
    # The agent has not read this service, so it knows the container only by its file.
    echo 'services: { new: { image: localhost/redis, command: busybox sleep 1d, stop_signal: KILL } }' > new.yml
    docker-compose --file docker-compose.yml --file new.yml up --no-start --no-deps web new || true
    eventually journalctl --unit cairn-run@shop --grep 'stopping a second copy'
    eventually sh -c '! docker ps --all --filter label=com.docker.compose.project=shop --format "{{.Names}}" | grep -vx task'
    # The removal may interrupt Compose.
    docker-compose --file docker-compose.yml up -d --no-deps web || true
    eventually sh -c '! docker ps --format "{{.Names}}" | grep -vx task'
    pgrep -f 'docker events'
    docker events --since 1m --until 0s --filter container=shop_web_1 --format '{{.TimeNano}} {{.Action}}' > /srv/events
    docker kill task
    docker rm task
}

container_without_the_override_is_removed() {
    # An unrelated project has the same name.
    install -D /dev/stdin other/shop/docker-compose.yml <<< \
        'services: { other: { image: localhost/redis, container_name: other, command: busybox sleep 1d } }'
    (cd other/shop && docker-compose up -d)
    # So has another file in the same directory.
    sed s/other/beside/g other/shop/docker-compose.yml > shop/beside.yml
    (cd shop && docker-compose --file beside.yml up -d)
    # The removal may interrupt Compose.
    (cd shop && docker-compose --file docker-compose.yml up -d --no-deps web) || true
    eventually journalctl --unit cairn-run@shop --grep 'without the settings in'
    docker ps --all --quiet --filter volume=shop_data | exits 1 grep .
    eventually sh -c 'docker ps --quiet --filter name=shop_web | grep .'
    docker kill other beside
    docker rm other beside
}

# An upgrade of its package does this.
restart_of_the_unit_is_no_crash() {
    local supervisor
    supervisor=$(pgrep -f '^/proc/self/exe supervise /var/lib/redis')
    systemctl restart redis-server
    eventually redis 6379 set restarted yes
    kill -0 "$supervisor"
}

# `updates_in_place` runs on the owner. Its agents must neither hand over nor restart anything themselves.
updates_in_place() {
    local supervisors
    supervisors=$(pgrep -f '^/proc/self/exe supervise')
    build_database new
    echo '# The owner has edited this file.' >> site/compose.yaml
    (cd site && docker-compose up -d)
    dpkg -i updates/*.deb
    eventually sh -c 'cairn apps | grep "images of site differ"'
    [ "$(pgrep -f '^/proc/self/exe supervise')" = "$supervisors" ]
}

update_on_a_standby() {
    build_database new
    dpkg -i updates/*.deb
}

killed_agents_are_fenced_while_docker_hangs() {
    systemctl kill --kill-who main --signal STOP docker containerd
    # The agents must stay away until the others have taken over.
    install -D -m 644 /dev/stdin /run/systemd/system/cairn-run@.service.d/late.conf <<< $'[Service]\nRestart=no'
    systemctl daemon-reload
    systemctl kill --kill-who main --signal KILL 'cairn-run@*'
    eventually exits 1 pgrep --runstates R,S,D,T -x 'redis-server|postgres'
    eventually sh -c '! ip address | grep deprecated'
    # Both came before any takeover.
    [ "$(cairn -o jsonl ls --owner h1 | wc -l)" = 0 ]
    systemctl kill --kill-who main --signal CONT docker containerd
}

restart_agents() {
    rm /run/systemd/system/cairn-run@.service.d/late.conf
    systemctl daemon-reload
    systemctl start --all 'cairn-run@*'
}

# `block_data_ports -A` keeps this machine's node from sending copies, and `block_data_ports -D` ends that.
block_data_ports() {
    iptables "$1" OUTPUT -o eth0 -p tcp --dport 7421 -j DROP
}

# `partition -A` cuts this machine off from the other nodes, and `partition -D` ends that. The client still reaches it.
partition() {
    for chain in 'INPUT -i' 'OUTPUT -o'; do
        # shellcheck disable=SC2086
        iptables "$1" $chain eth0 -p tcp -m multiport --ports 7420,7421 -j DROP
    done
}

# The client cannot show this, because a copy without a quorum would wait in its first fsync.
nothing_can_run() {
    local servers
    ip address | exits 1 grep deprecated
    servers=$(pgrep -x 'redis-server|postgres')
    for pid in $servers; do
        # A thread in fsync has SIGSTOP pending, which is bit 18.
        grep -E '^(State:.T|SigPnd:.*[4-7c-f]....$)' "/proc/$pid/status" ||
            grep ^FR "/sys/fs/cgroup/freezer$(sed -n 's/.*:freezer://p' "/proc/$pid/cgroup")/freezer.state" ||
            grep 1 "/sys/fs/cgroup$(sed -n 's/^0:://p' "/proc/$pid/cgroup" | sed 's/\.slice.*scope.*/.slice/')/cgroup.freeze"
    done
}

# `saves_by_pauses APPLICATION PORT` runs on the only machine that still has the application.
saves_by_pauses() {
    add "$1" --capture pause --every 1s
    eventually redis "$2" set marker "paused-$1"
    eventually sh -c "cairn load $1 --out loaded --force && grep -r paused-$1 loaded"
    cairn -o jsonl apps "$1" | grep '"pause_ms":[1-9]'
}
