# One monitor, one OSD in memory, and one gateway. Without a manager, Ceph has no telemetry.
root=$CAIRN_TEST_CEPH
libraries=$(echo "$root"/usr/lib/*-linux-gnu)
export PATH=$root/usr/bin:$PATH CEPH_CONF=$PWD/ceph.conf PYTHONPATH=$root/usr/lib/python3/dist-packages
export LD_LIBRARY_PATH=$libraries:$libraries/ceph:$root/usr/lib:$root/lib/${libraries##*/}
cluster=00000000-0000-4000-8000-000000000001
osd=00000000-0000-4000-8000-000000000002
monitor="[v2:127.0.0.1:$((PORT + 1))]"
cat > ceph.conf << END
[global]
fsid = $cluster
mon host = $monitor
public addr = 127.0.0.1
cluster addr = 127.0.0.1
ms bind msgr1 = false
ms bind port min = $((PORT + 2))
ms bind port max = $((PORT + 9))
ms mon client mode = crc
auth cluster required = none
auth service required = none
auth client required = none
keyring = /dev/null
run dir = $PWD
crash dir = $PWD
admin socket =
log file =
log to stderr = false
mon cluster log to file = false
plugin dir = $libraries/ceph
erasure code dir = $libraries/ceph/erasure-code
osd class dir = $libraries/rados-classes
mon data = $PWD/mon
mon data avail crit = 0
paxos propose interval = 0.05
osd data = $PWD/osd
osd objectstore = memstore
osd pool default size = 1
osd pool default pg num = 4
osd pool default pgp num = 4
osd crush chooseleaf type = 0
rgw data = $PWD/gateway
rgw dns name = localhost
rgw frontends = beast endpoint=127.0.0.1:$PORT
END
mkdir mon osd gateway
monmaptool --create --fsid $cluster --addv a "$monitor" monmap
ceph-mon --mkfs --id a --monmap monmap
ceph-mon --foreground --id a &
/usr/bin/python3 "$root/usr/bin/ceph" osd new $osd
ceph-osd --mkfs --id 0 --osd-uuid $osd
ceph-osd --foreground --id 0 &
radosgw-admin user create --uid tests --display-name tests --access-key "$KEY" --secret "$SECRET"
radosgw --foreground &
create_bucket
