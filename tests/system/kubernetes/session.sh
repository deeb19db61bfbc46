# A session of kubectl, Helm and the Python client with the resource `onces.$GROUP`, in the
# namespaces $NS and ${NS}2. Its transcript must be the same for tasks and for a custom resource.
exec 2>&1
R=onces.$GROUP
API=/apis/$GROUP/v1/namespaces/$NS/onces
mkdir "$NS"
cd "$NS"

k() { kubectl -n "$NS" "$@"; }
ok() { echo "\$ $1"; eval "$1"; }
fails() {
    echo "\$ $1"
    if eval "$1"; then echo "it should have failed"; exit 1; fi
}
# Compares only the reason, where the message names internals of Kubernetes.
fails_as() { fails "$2 2>error"; grep -m1 -o "$1" error || { cat error; exit 1; }; }
show() { k get "$R" "$1" -o json --show-managed-fields | python3 -S "$HERE/summary.py"; }
version() { k get "$R" "$1" -o 'jsonpath={.metadata.resourceVersion}'; }
apply_as() { task "$2" "$3" | k apply --server-side --field-manager "$1" "${@:4}" -f -; }

kubectl create namespace "$NS"
kubectl create namespace "${NS}2"

# Client-side apply, and the patches.
ok 'task a "spec: {ttl: 90m}" | k apply -f -'
ok 'task a "spec: {ttl: 90m}" | k apply -f -'
ok 'task a "spec: {ttl: 48h}" | k apply --dry-run=server -f -; show a'
ok 'task a "spec: {ttl: 24h}" | k apply -f -'
ok 'k label $R a app=web app.kubernetes.io/name=shop; k annotate $R a note="two words"; show a'
ok 'k patch $R a --type=merge -p "{\"spec\": {\"ttl\": \"7d\"}}"'
ok 'k patch $R a --type=json -p "[{op: test, path: /spec/ttl, value: 7d}, {op: remove, path: /spec/ttl},
      {op: move, from: /metadata/labels/app.kubernetes.io~1name, path: /metadata/labels/name}]"; show a'
fails_as invalid 'k patch $R a --type=json -p "[{op: test, path: /metadata/labels/app, value: db}]"'
fails 'k patch $R a --type=strategic -p "{}"'
ok 'k annotate $R a kubectl.kubernetes.io/last-applied-configuration-
    k get $R a -o json > old.json; sed s/web/db/ old.json | k replace -f -; show a'
fails 'k replace -f old.json'

# Errors.
fails 'task a | k create -f -'
fails 'k get $R missing'
fails 'k delete $R missing'
fails 'task b "spec: {tll: 1h}" | k create -f -'
ok 'task b "spec: {tll: 1h}" | k create --validate=warn --dry-run=server -f -'
fails 'task b | kubectl -n typo create -f -'
fails 'k get $R --field-selector status.phase=Pending'
fails 'k get $R --as nobody'
fails_as invalid 'k get --raw "$API?resourceVersionMatch=Exact"'
# kubectl would retry this for 40 s.
ok 'curl -s --cacert ../ca.crt -H "Authorization: Bearer token-of-maria" \
    "https://192.0.2.1:6443$API?resourceVersion=99999999999" | grep -o ResourceVersionTooLarge'
fails_as invalid 'task b | k create --raw "$API?fieldValidation=Lax" -f -'

# Server-side apply.
ok 'apply_as one s "spec: {ttl: 1h}" --dry-run=server; k get $R -o name'
ok 'apply_as one s "spec: {ttl: 1h}"; show s'
ok 'before=$(version s); apply_as one s "spec: {ttl: 1h}"; [ "$(version s)" = "$before" ]'
fails 'apply_as two s "spec: {ttl: 2h}"'
ok 'apply_as two s "spec: {ttl: 1h}"; apply_as one s ""; show s'
ok 'apply_as one s "spec: {ttl: 3h}" --force-conflicts; show s'
ok 'k patch $R s --type=merge -p "{\"spec\": {\"ttl\": \"4h\"}}"'
fails 'apply_as one s "spec: {ttl: 3h}"'
ok 'apply_as one s "spec: {ttl: 5h}" --force-conflicts; apply_as one s ""; show s'
ok 'task m "spec: {ttl: 1h}" | k apply -f -; apply_as kubectl m "spec: {ttl: 2h}"; show m'
ok 'apply_as kubectl m ""; show m'

# Lists and deletions.
ok 'task z | kubectl -n ${NS}2 create -f -; kubectl get $R -A --chunk-size=1 -o name'
ok 'k get $R --chunk-size=2 -o name; k get $R -l "app in (db),name" -o name'
ok 'kubectl get $R -A --field-selector metadata.namespace=${NS}2 -o name'
ok 'task "" | sed "s/name: \"\"/generateName: job-/" | k create -o name -f - | sed -E "s/job-[a-z0-9]{5}$/job-XXXXX/"'
ok 'k delete $R s --dry-run=server; k delete $R s m'
ok 'k delete --raw "$API?labelSelector=!app&dryRun=All" >/dev/null; k get $R -o name | wc -l'
ok 'k delete --raw "$API?labelSelector=!app" >/dev/null; k get $R -o name'
ok 'kubectl api-resources --api-group $GROUP --verbs create,delete,deletecollection,get,list,patch,update,watch -o name'
for format in plaintext plaintext-openapiv2; do
    ok "until kubectl explain onces.spec --api-version \$GROUP/v1 --output $format >fields 2>&1; do sleep 1; done"
    grep -Eo '^ +(ttl|retries)\s+<[a-z]+>' fields
done

# Helm. Release `old` moves from Helm 3 to server-side apply.
mkdir -p chart/templates
printf 'apiVersion: v2\nname: shop\nversion: 1.0.0\n' >chart/Chart.yaml
task '{{ .Release.Name }}' '{{ with .Values.ttl }}spec: {ttl: {{ . }}}{{ end }}' >chart/templates/task.yaml
helm() { "helm$1" -n "$NS" "${@:2}" | sed -n '/^STATUS/p;/uninstalled/p'; }
ok 'helm 3 install old chart --set ttl=1h --wait; helm 3 upgrade old chart --set ttl=2h; show old'
ok 'helm 4 upgrade old chart --set ttl=3h --server-side=true; show old'
ok 'helm 4 install new chart --set ttl=1h --wait; show new'
ok 'helm 4 upgrade new chart --reset-values --wait; show new'
ok 'helm 4 rollback new 1; show new'
ok 'helm 4 uninstall new --wait; helm 3 uninstall old --wait; k get $R -o name'

ok 'python3 "$HERE/client.py"'
