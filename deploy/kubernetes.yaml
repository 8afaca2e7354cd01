# A three-node cluster with stable names and persistent volumes. Create the cluster token first:
#
#     kubectl create secret generic steadfast --from-literal=token="$(head -c 32 /dev/urandom | base64)"
#     kubectl apply -f deploy/kubernetes.yaml
#
# For TLS, put one certificate for all pods into the same secret, and follow the comments marked TLS:
#
#     steadfast certs '*.steadfast-nodes.default.svc,steadfast-0.steadfast-nodes,steadfast'
#     kubectl create secret generic steadfast --from-literal=token=... --from-file=certs/ca.pem \
#         --from-file=node.pem=certs/wildcard.steadfast-nodes.default.svc.pem
#
# To scale up, raise `replicas` and run `steadfast node add` for each new pod.
# To scale down, run `steadfast node remove` first.
apiVersion: v1
kind: Service
metadata:
  name: steadfast
  labels: { app: steadfast }
spec:
  selector: { app: steadfast }
  ports:
    - { name: http, port: 7301 }
    # The token is the password.
    - { name: redis, port: 7501 }
    - { name: sentinel, port: 7801 }
---
# DNS names for the pods, including unready ones: nodes must reach each other to become ready, and a restore must reach them.
apiVersion: v1
kind: Service
metadata:
  name: steadfast-nodes
  labels: { app: steadfast }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: steadfast }
  ports:
    - { name: http, port: 7301 }
    - { name: peer, port: 7401 }
    - { name: redis, port: 7501 }
    - { name: sentinel, port: 7801 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: steadfast
  labels: { app: steadfast }
spec:
  serviceName: steadfast-nodes
  replicas: 3
  # Start all pods together: a node is not ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: steadfast }
  template:
    metadata:
      labels: { app: steadfast }
    spec:
      enableServiceLinks: false
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 7301
        runAsGroup: 7301
        fsGroup: 7301
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: steadfast }
      containers:
        - name: steadfast
          image: steadfast:0.4.0
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: STEADFAST_ADVERTISE_HTTP, value: "$(POD).steadfast-nodes.$(NAMESPACE).svc:7301" }
            - { name: STEADFAST_ADVERTISE_PEER, value: "$(POD).steadfast-nodes.$(NAMESPACE).svc:7401" }
            - { name: STEADFAST_SENTINEL, value: "0.0.0.0:7801" }
            - { name: STEADFAST_TOKEN_FILE, value: /etc/steadfast/token }
            # TLS:
            # - { name: STEADFAST_TLS_CERT, value: /etc/steadfast/node.pem }
            # - { name: STEADFAST_TLS_CA, value: /etc/steadfast/ca.pem }
            # - { name: STEADFAST_TLS_CLIENT_CERTS, value: "true" }
          ports:
            - { name: http, containerPort: 7301 }
            - { name: peer, containerPort: 7401 }
            - { name: redis, containerPort: 7501 }
            - { name: sentinel, containerPort: 7801 }
          # A node responds only after it has loaded its data. Probes stay plain HTTP with TLS, too.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          # The service keeps routing to a terminating pod for a moment.
          lifecycle:
            preStop: { exec: { command: [sleep, "3"] } }
          resources:
            # memory_limit defaults to this limit.
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: token, mountPath: /etc/steadfast, readOnly: true }
      volumes:
        - name: token
          secret: { secretName: steadfast, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
# Disrupt one node at a time, to keep quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: steadfast
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: steadfast }
---
# Bootstraps the cluster once all three nodes respond. Idempotent.
apiVersion: batch/v1
kind: Job
metadata:
  name: steadfast-init
spec:
  backoffLimit: 20
  template:
    spec:
      restartPolicy: OnFailure
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7301
        runAsGroup: 7301
        fsGroup: 7301
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: init
          image: steadfast:0.4.0
          args:
            - cluster
            - init
            - --shards=auto
            - --endpoint=http://steadfast-0.steadfast-nodes:7301
            - --node=steadfast-0.steadfast-nodes.$(NAMESPACE).svc:7401
            - --node=steadfast-1.steadfast-nodes.$(NAMESPACE).svc:7401
            - --node=steadfast-2.steadfast-nodes.$(NAMESPACE).svc:7401
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: STEADFAST_TOKEN_FILE, value: /etc/steadfast/token }
            # TLS, with https in the endpoint above:
            # - { name: STEADFAST_CA, value: /etc/steadfast/ca.pem }
            # - { name: STEADFAST_CERT, value: /etc/steadfast/node.pem }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: token, mountPath: /etc/steadfast, readOnly: true }
      volumes:
        - name: token
          secret: { secretName: steadfast, defaultMode: 0440 }
