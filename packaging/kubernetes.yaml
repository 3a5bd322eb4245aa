# A three-node cluster with TLS and authentication. See docs/guide/kubernetes.md.
# Generated from the chart: packaging/render-manifest >packaging/kubernetes.yaml
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: hstore
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: hstore}
---
# The size is not in the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: hstore-size
data:
  replicas: "3"
---
# Gives each pod a stable host name.
apiVersion: v1
kind: Service
metadata:
  name: hstore-peers
spec:
  clusterIP: None
  # A node becomes ready only after it has reached its peers.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: hstore}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
# The address for clients.
apiVersion: v1
kind: Service
metadata:
  name: hstore
spec:
  type: ClusterIP
  selector: {app.kubernetes.io/name: hstore}
  ports:
    - {name: client, port: 2379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: hstore
spec:
  serviceName: hstore-peers
  replicas: 3
  # The first pod cannot become ready alone.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: hstore}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: hstore
    spec:
      automountServiceAccountToken: false
      # Kubernetes would otherwise set HSTORE_PORT and similar variables for the Service.
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app.kubernetes.io/name: hstore}}}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: hstore}}
      initContainers:
        - name: prepare
          image: hstore:local
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"250m","memory":"1Gi"}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/hstore}
            - {name: secret, mountPath: /etc/hstore, readOnly: true}
            - {name: cluster, mountPath: /etc/cluster, readOnly: true}
            - {name: tmp, mountPath: /tmp}
          env:
            - {name: POD_COUNT_FILE, value: /etc/cluster/replicas}
            - {name: HSTORE_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          command:
            - sh
            - -c
            - |
              #!/bin/sh
              # Runs once in each new pod, before the node starts. $1 is the name of the voters' StatefulSet, and $2
              # the source of the certificates.
              set -eu
              trap 'exit 1' TERM
              pause() {
                [ "$1" = "${reason:-}" ] || echo "waiting: $1"
                reason=$1
                sleep 1
              }
              pod=$(hostname)
              while :; do
                if [ -e /etc/cluster/maintenance ]; then
                  pause "to end the maintenance, delete the ConfigMap $1-maintenance"
                elif [ -e /etc/cluster/managed ] && ! [ "${pod##*-}" -lt "$(cat "$POD_COUNT_FILE")" ]; then
                  pause "the release does not include this pod; scale with helm upgrade --set replicas=N or readReplicas.count=N"
                elif [ -d data ] && [ -s certificates ] && [ "$(cat certificates)" != "$2" ]; then
                  pause "this volume holds a cluster with other TLS values (certificates: $(cat certificates)); return to those"
                else
                  break
                fi
              done
              # A full volume must not keep the node from starting.
              [ "$(cat certificates 2>/dev/null)" = "$2" ] || echo "$2" >certificates || true
              # Scaling down keeps the volume, but a removed member can only return empty.
              if [ -e data/tls/REMOVED ] || ls data/removed-* >/dev/null 2>&1; then
                echo "this member was removed; moving its files to $PWD/removed"
                rm -rf removed
                mv data removed
              fi
            - prepare
            - hstore
            - generated
      containers:
        - name: hstore
          image: hstore:local
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"250m","memory":"1Gi"}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/hstore}
            - {name: secret, mountPath: /etc/hstore, readOnly: true}
            - {name: cluster, mountPath: /etc/cluster, readOnly: true}
            - {name: tmp, mountPath: /tmp}
          env:
            - {name: POD_COUNT_FILE, value: /etc/cluster/replicas}
            - {name: HSTORE_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: HSTORE_ADVERTISE, value: $(HSTORE_NAME).hstore-peers.$(NAMESPACE).svc}
            - {name: HSTORE_ALLOWED_HOSTS, value: "hstore,hstore.$(NAMESPACE),hstore.$(NAMESPACE).svc,hstore.$(NAMESPACE).svc.cluster.local"}
            - {name: HSTORE_LISTEN, value: "*:2379"}
            - {name: HSTORE_PEER_LISTEN, value: "*:2380"}
            - {name: HSTORE_LISTEN_METRICS_URLS, value: "http://*:2381"}
            - {name: HSTORE_SECRET_FILE, value: /etc/hstore/secret}
            - {name: HSTORE_NO_MDNS, value: "true"}
            - {name: HSTORE_FORGET, value: all}
          # The seeds name every voter, so that empty pods found no cluster while one has data.
          command:
            - sh
            - -ec
            - |
              count=$(cat /etc/cluster/replicas)
              seeds=$(seq 0 $((count - 1)) | sed "s/.*/hstore-&.hstore-peers.$NAMESPACE.svc:2379/" | xargs | tr ' ' ,)
              exec hstore-server start --bootstrap-expect "${HSTORE_BOOTSTRAP_EXPECT:-$count}" --seeds "${HSTORE_SEEDS:-$seeds}"
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # The Service sends connections here until every kube-proxy has seen the deletion.
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
          # Allows 30 minutes for waiting for the peers or rebuilding the store.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 6
            failureThreshold: 900
          # Passes without a quorum, which a restart cannot restore.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 6
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 6
      volumes:
        - name: secret
          # 288 is mode 0440.
          secret: {secretName: hstore, defaultMode: 288}
        - name: cluster
          projected:
            sources:
              - configMap: {name: hstore-size}
              - configMap: {name: hstore-maintenance, optional: true}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
