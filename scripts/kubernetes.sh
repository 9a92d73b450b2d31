#!/usr/bin/env bash
# A single-node Kubernetes cluster for tests, isolated from the machine as sandbox.sh describes.
#
#   kubernetes.sh install                    install the programs, or report why this machine cannot run them
#   kubernetes.sh check                      succeed if a cluster can be started; otherwise print the reason
#   kubernetes.sh up    DIR                  start a new cluster; its logs are in DIR/log
#   kubernetes.sh image DIR NAME:TAG BINARY  import an image like that of deploy/docker/Dockerfile, on BusyBox
#   kubernetes.sh run   DIR COMMAND...       run kubectl, helm or a client; Service names and addresses work there
#   kubernetes.sh down  DIR                  stop the cluster and remove its data; the logs stay
#
# DNS_TTL (30) is the lifetime of DNS records in seconds. The node has the cores of the machine: lower
# resources.requests to fit more pods. There is no LoadBalancer, Ingress controller or NetworkPolicy enforcement.
# DIR must be outside /run, /var/lib and /var/log.
set -euo pipefail
SELF=$(realpath "$0")
usage() { sed -n '4,9s/^# *//p' "$SELF" >&2; exit 2; }
verb=${1:-}
case $verb in
install | check) DIR= ;;
*) [ $# -ge 2 ] || usage; DIR=$(realpath -m "$2"); shift 2 ;;
esac
STATE=$DIR/state NODE=10.244.0.1 PODS=10.244.0.0/24 SERVICES=10.96.0.0/24
. "${SELF%/*}/env.sh"
. "${SELF%/*}/sandbox.sh"

VERSION=1.34.3
CONDA_PACKAGES=(kubernetes-{server,node,client}=$VERSION kubernetes-helm=4.2.0 etcd=3.4.16 coredns=1.8.4)
APT_PACKAGES=(containerd:containerd runc:runc containernetworking-plugins:/usr/lib/cni/bridge busybox-static:busybox
    iptables:iptables iproute2:ip openssl:openssl procps:pgrep)
TOOLS=$HOLDFAST_CACHE/kubernetes/$VERSION
export PATH=$TOOLS/bin:$PATH KUBECONFIG=$STATE/kubeconfig KUBECACHEDIR=$STATE/cache

install_programs() {
    local reason
    reason=$(sandbox_supported) || cannot_install "$reason"
    command -v apt-get >/dev/null || cannot_install "requires apt"
    [ -e "$TOOLS/complete" ] || command -v micromamba >/dev/null ||
        cannot_install "requires micromamba, to install Kubernetes from conda-forge"
    apt_install "${APT_PACKAGES[@]}"
    [ ! -e "$TOOLS/complete" ] || return 0
    echo "kubernetes: installing ${CONDA_PACKAGES[*]}" >&2
    rm -rf "$TOOLS"
    micromamba create --yes --quiet --prefix "$TOOLS" --channel conda-forge "${CONDA_PACKAGES[@]}" >&2
    touch "$TOOLS/complete"
}

check() {
    sandbox_supported || return 1
    if [ ! -e "$TOOLS/complete" ] || ! hash "${APT_PACKAGES[@]#*:}" 2>/dev/null || [ ! -d /usr/lib/cni ]; then
        echo "Kubernetes is not installed: run scripts/kubernetes.sh install, which requires micromamba"
        return 1
    fi
}

# image NAME:TAG CONFIG [BINARY]
image() {
    local t applet library && t=$(mktemp -d -p "$STATE")
    mkdir -p "$t/root"/{bin,etc/holdfast,tmp}
    cp "$(command -v busybox)" "$t/root/bin/"
    for applet in $(busybox --list | grep -vx busybox); do ln -s busybox "$t/root/bin/$applet"; done
    if [ -n "${3:-}" ]; then
        install -D "$3" "$t/root/usr/local/bin/holdfast"
        install -d -o 10001 -g 10001 -m 0750 "$t/root/var/lib/holdfast"
        echo holdfast:x:10001:10001::/var/lib/holdfast:/bin/false >"$t/root/etc/passwd"
        printf '[[listener]]\nname = "tcp"\nkind = "mqtt"\nbind = "0.0.0.0:1883"\n\n[auth]\nanonymous = false\n' \
            >"$t/root/etc/holdfast/holdfast.toml"
    fi
    for library in $(ldd "$t/root/bin/busybox" ${3:+"$3"} 2>/dev/null | grep -oP '^\t.*?\K/\S+'); do
        install -D "$library" "$t/root$library"
    done
    tar -C "$t/root" -cf "$t/layer.tar" .
    printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(dpkg --print-architecture)" "$2" "$(sha256sum "$t/layer.tar" | cut -c-64)" >"$t/config.json"
    printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$1" >"$t/manifest.json"
    tar -C "$t" -c manifest.json config.json layer.tar | sandbox_run ctr -n k8s.io images import - >/dev/null
    rm -r "$t"
}

isolate() {
    sandbox_isolate
    mkdir lib cni
    mount --bind lib /var/lib
    mount --bind "$DIR/log" /var/log
    echo "nameserver $NODE" >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    # The kubelet requires these values. Bind mounts provide them without changing the host's settings.
    for want in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${want#*=}" >"/run/${want##*/}"
        mount --bind "/run/${want##*/}" "/proc/sys/${want%=*}"
    done
    mount --make-rshared /
    hostname node
    ip link add cni0 address 02:00:00:00:00:01 up type bridge
    ip address add $NODE/24 dev cni0
    ip route add $SERVICES dev cni0
}

configure() {
    local token && token=$(openssl rand -hex 16)
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node -addext "subjectAltName=IP:$NODE" -keyout key -out cert
    echo "$token,admin,admin,system:masters" >tokens
    install -m 0600 /dev/stdin kubeconfig <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: c}}],
 clusters: [{name: c, cluster: {server: "https://$NODE:6443", certificate-authority: "$STATE/cert"}}],
 users: [{name: c, user: {token: "$token"}}]}
END
    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
restrict_oom_score_adj = true  # no pod is safer from the OOM killer than other processes of the machine
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$STATE/cni"}
END
    cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$PODS", "routes": [{"dst": "$SERVICES"}]}}]}
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: "$STATE/cert"}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NODE]
clusterDomain: cluster.local
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
failSwapOn: false
syncFrequency: 10s  # delivers changed Secrets sooner than the default of one minute
volumePluginDir: /var/lib/kubelet/volume-plugins
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
    printf '.:53 {\nbind %s\nerrors\nkubernetes cluster.local {\nkubeconfig %s c\nttl %s\n}\ncache 30\n}\n' \
        $NODE "$KUBECONFIG" "${DNS_TTL:-30}" >Corefile
}

# Each volume is used once and looks like a new disk: owned by root, with a lost+found.
volumes() {
    echo 'apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer'
    for n in $(seq 60); do
        install -d -m 0700 "$STATE/volumes/$n/lost+found"
        echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: local-$n}, spec: {storageClassName: local,
 capacity: {storage: 50Gi}, accessModes: [ReadWriteOnce], local: {path: '$STATE/volumes/$n'}, nodeAffinity: {required:
 {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
    done
}

start() { "$@" &>"$DIR/log/$1.log" & }

case $verb in
install) install_programs ;;
check) check ;;
up)
    check >&2
    sandbox_up DNS_TTL="${DNS_TTL:-}"
    image pause:1 '{"User":"65535","Entrypoint":["/bin/sleep","2147483647"]}'
    volumes | sandbox_run kubectl create -f - >/dev/null
    await sandbox_run kubectl wait --for=condition=Ready node/node
    await sandbox_run kubectl get serviceaccount default
    await sandbox_run getent hosts kubernetes.default.svc.cluster.local
    echo "kubernetes: started in $SECONDS s"
    ;;
inside)
    cd "$STATE"
    isolate
    configure
    start containerd --config containerd.toml
    start etcd --data-dir /run/etcd
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $NODE --bind-address $NODE \
        --service-cluster-ip-range $SERVICES --tls-cert-file cert --tls-private-key-file key \
        --token-auth-file tokens --authorization-mode RBAC --kubelet-preferred-address-types InternalIP \
        --kubelet-client-certificate cert --kubelet-client-key key --service-account-issuer https://$NODE:6443 \
        --service-account-key-file key --service-account-signing-key-file key
    await kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file cert \
        --service-account-private-key-file key --flex-volume-plugin-dir /var/lib/kubelet/volume-plugins
    start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    start kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip $NODE
    start kube-proxy --kubeconfig kubeconfig --cluster-cidr $PODS --oom-score-adj 0 --conntrack-max-per-core 0
    start coredns -conf Corefile
    touch started
    wait
    ;;
image)
    image "$1" '{"User":"10001:10001","WorkingDir":"/var/lib/holdfast","Volumes":{"/var/lib/holdfast":{}},
        "Env":["PATH=/usr/local/bin:/bin","HOLDFAST_NODE__DATA_DIR=/var/lib/holdfast"],"StopSignal":"SIGTERM",
        "Entrypoint":["holdfast"],"Cmd":["run","--config","/etc/holdfast/holdfast.toml"]}' "$2"
    ;;
run) sandbox_run "$@" ;;
down) sandbox_down ;;
*) usage ;;
esac
