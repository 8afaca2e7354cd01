# A cluster of three nodes, which form it by themselves. See docs/operate/kubernetes.md. Create the cluster token first:
#
#     kubectl create secret generic steadfast --from-literal=token="$(head -c 32 /dev/urandom | base64)"
#     kubectl apply -f deploy/kubernetes.yaml
#
# deploy/helm/manifest generates this file from the Helm chart, which also has TLS, zones, monitoring and backups.
---
# Disrupt one node at a time, to keep quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: steadfast
  labels: {"app":"steadfast","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: steadfast }
---
# Only a node with an empty volume needs these, so they are kept out of the pods' template: scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: steadfast
  labels: {"app":"steadfast","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
data:
  STEADFAST_CLUSTER_SIZE: "3"
  STEADFAST_SEEDS: "steadfast-nodes:7401,steadfast-0.steadfast-nodes:7401,steadfast-1.steadfast-nodes:7401,steadfast-2.steadfast-nodes:7401"
---
# The ready nodes. The token is the password.
apiVersion: v1
kind: Service
metadata:
  name: steadfast
  labels: {"app":"steadfast","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
spec:
  type: ClusterIP
  selector: { app: steadfast }
  ports:
    - { name: http, port: 7301, targetPort: http }
    - { name: memcached, port: 7701, targetPort: memcached }
    - { name: redis, port: 7501, targetPort: redis }
    - { name: redis-cluster, port: 7601, targetPort: redis-cluster }
    - { name: sentinel, port: 7801, targetPort: sentinel }
---
# DNS names for all pods: nodes must reach each other to become ready, and a restore must reach them.
apiVersion: v1
kind: Service
metadata:
  name: steadfast-nodes
  labels: {"app":"steadfast","app.kubernetes.io/component":"nodes","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: steadfast }
  ports:
    - { name: peer, port: 7401 }
    - { name: http, port: 7301, targetPort: http }
    - { name: memcached, port: 7701, targetPort: memcached }
    - { name: redis, port: 7501, targetPort: redis }
    - { name: redis-cluster, port: 7601, targetPort: redis-cluster }
    - { name: sentinel, port: 7801, targetPort: sentinel }
---
# A name for the pods that are ready and not terminating. By it a pod tells its own restart from a stop of all.
apiVersion: v1
kind: Service
metadata:
  name: steadfast-ready
  labels: {"app":"steadfast","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
spec:
  clusterIP: None
  selector: { app: steadfast }
  ports:
    - { name: http, port: 7301, targetPort: http }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: steadfast
  labels: {"app":"steadfast","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
  annotations:
    checksum/pod-template: "745886ccb0906f5106dc908602f571aa5131a29a08026f96ca822efb23a2f3bf"
spec:
  serviceName: steadfast-nodes
  replicas: 3
  # Start all pods together: a node is not ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: steadfast }
  template:
    metadata:
      labels: {"app":"steadfast","app.kubernetes.io/instance":"steadfast","app.kubernetes.io/name":"steadfast"}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 7301
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 7301
        runAsNonRoot: true
        runAsUser: 7301
        seccompProfile:
          type: RuntimeDefault
      volumes:
        - name: token
          secret: { secretName: "steadfast", defaultMode: 288 }
      # The preStop hook could not kill a node that is PID 1.
      shareProcessNamespace: true
      # The longest wait in that hook. A node itself stops within seconds.
      terminationGracePeriodSeconds: 3600
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: steadfast
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: steadfast
          image: "steadfast:0.7.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - { name: token, mountPath: /etc/steadfast, readOnly: true }
            - { name: data, mountPath: /data }
          envFrom:
            - configMapRef: { name: steadfast }
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: STEADFAST_TOKEN_FILE, value: /etc/steadfast/token }
            - { name: STEADFAST_ENDPOINTS, value: "$(POD).steadfast-nodes.$(NAMESPACE).svc:7301" }
            - { name: STEADFAST_ADVERTISE_HTTP, value: "$(POD).steadfast-nodes.$(NAMESPACE).svc:7301" }
            - { name: STEADFAST_ADVERTISE_PEER, value: "$(POD).steadfast-nodes.$(NAMESPACE).svc:7401" }
            - { name: STEADFAST_HTTP, value: "0.0.0.0:7301" }
            - { name: STEADFAST_MEMCACHED, value: "0.0.0.0:7701" }
            - { name: STEADFAST_PEER, value: "0.0.0.0:7401" }
            - { name: STEADFAST_REDIS, value: "0.0.0.0:7501" }
            - { name: STEADFAST_REDIS_CLUSTER, value: "0.0.0.0:7601" }
            - { name: STEADFAST_SENTINEL, value: "0.0.0.0:7801" }
          ports:
            - { name: peer, containerPort: 7401 }
            - { name: http, containerPort: 7301 }
            - { name: memcached, containerPort: 7701 }
            - { name: redis, containerPort: 7501 }
            - { name: redis-cluster, containerPort: 7601 }
            - { name: sentinel, containerPort: 7801 }
          # A node answers /livez while it loads its data. Probes stay plain HTTP with TLS, too.
          startupProbe:
            failureThreshold: 300
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            terminationGracePeriodSeconds: 20
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /livez
              port: http
            terminationGracePeriodSeconds: 20
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
          # A rollout deletes this pod even if one with a lower number is down. The node then runs on until it may stop.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - |
                    node=$(pidof steadfast)
                    # The service keeps routing to a terminating pod for a moment.
                    sleep 3
                    # If no ready pod is meant to stay, the whole cluster is stopping. An image has getent or BusyBox.
                    ready=steadfast-ready.$NAMESPACE.svc
                    # Only the lookup counts: wget tries one pod, which may be the one that has just failed.
                    try_ready_pod() { busybox timeout 5 wget -Y off -O /dev/null "http://$ready:7301/livez" 2>&1; }
                    some_pod_stays() { getent hosts "$ready" || try_ready_pod | grep '^Connecting to'; }
                    # Only a no holds the node.
                    is_needed() { steadfast node may-stop --unless-broken --wait=20s "$STEADFAST_ADVERTISE_PEER"; test $? -eq 9; }
                    # One failed lookup does not end a wait that has begun.
                    if some_pod_stays; then
                      while is_needed && { some_pod_stays || { sleep 5; some_pod_stays; }; }; do :; done
                    fi
                    # SIGTERM follows. If the node hangs, Kubernetes would wait out the grace period, and no longer probes it.
                    { sleep 20; kill -KILL $node; } </dev/null >/dev/null 2>&1 &
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"500m","memory":"1Gi"}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
