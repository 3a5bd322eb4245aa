# shellcheck shell=bash
# Runs both Compose files with Docker Compose on podman.
# shellcheck source=/dev/null
. "${0%/*}/common.sh" || exit

up() { docker-compose up --no-build --pull never --wait --wait-timeout 300; }
on() { docker-compose exec -T "$@"; }
offline() { docker-compose run --rm -T --pull never "$@"; }
accepts_ipv6() { for port in 2379 2380; do on n1 nc ::1 $port -e true; done; }

step 'images'
build_images
podman tag hstore:local hstore{,-trial}-n{1,2,3}
podman run --rm --entrypoint grep hstore:local -q CERTIFICATE /etc/ssl/certs/ca-certificates.crt
podman run --rm --entrypoint sh hstore:local -ec 'cd /usr/share/licenses/hstore; ls LICENSE crates.txt rust-std.html'
# Unlike Docker, podman would give a volume to the container's user.
podman run --rm --user 12345 --passwd=false --image-volume ignore --entrypoint sh hstore:local -ec 'hstore-server start --detach; hstore-cli set foo bar'
export DOCKER_HOST=unix:///run/podman.sock COMPOSE_PROGRESS=quiet
daemon podman system service --time 0 $DOCKER_HOST
# Podman leaves the scheduling of health checks to systemd.
daemon sh -c 'while sleep 4; do podman ps -q | xargs -rn1 podman healthcheck run; done'
trap 'docker-compose logs >/var/log/containers.log' EXIT
eventually test -S /run/podman.sock
cp "$SOURCE"/compose*.yaml .

step 'the trial needs no preparation'
export COMPOSE_FILE=compose.trial.yaml
up
accepts_ipv6
curl -fsS -X PUT -d '{"foo":"bar"}' localhost:8080/api/test
prints 'foo.*bar' curl -fsS localhost:8080/api/test
[ "$(podman port --all | awk '/->/ {print $NF}')" = 127.0.0.1:8080 ]
docker-compose down --volumes

step 'a secure cluster, with a client on the host'
unset COMPOSE_FILE
mkdir -m 700 secrets && openssl rand -hex 32 >secrets/cluster && chmod 644 secrets/cluster
up
eventually has_voters 3 on n1
accepts_ipv6
on n1 hstore-cli set foo bar
on n1 hstore-server credentials app --role root --dir /tmp/app
docker-compose cp n1:/tmp/app .
refuses 401 curl -fsS --cacert app/ca.pem https://localhost:2379/api/foo
hstore-cli -h 127.0.0.1 --cacert app/ca.pem --cert app/cert.pem --key app/key.pem snapshot save saved.snap

step 'kill ends the first process of a container'
# The command ends with its container, so its status may be lost. The restart shows that it worked.
on n3 hstore-server kill n3 || true
eventually prints 1 podman inspect --format '{{.RestartCount}}' hstore-n3-1
eventually has_voters 3 on n1

step 'a container is killed while DNS is down, and loses its volume'
pkill -STOP aardvark-dns
docker-compose kill n1
prints bar on n2 hstore-cli get foo
pkill -CONT aardvark-dns
docker-compose down
podman volume rm hstore_n1
up
eventually has_voters 3 on n1

step 'recover'
docker-compose down
for n in n1 n3; do offline --entrypoint mv $n data old; done
offline n2 recover --data data --yes
up
eventually has_voters 3 on n1
prints bar on n1 hstore-cli get foo

step 'restore'
docker-compose down --volumes
offline --user 0 -v ./saved.snap:/saved.snap:ro n1 restore /saved.snap --data data --name n1 --cluster compose
up
eventually has_voters 3 on n3
prints bar on n3 hstore-cli get foo
