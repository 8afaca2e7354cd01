# Hourly backups of the cluster in kubernetes.yaml, of which the latest 48 are kept.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: steadfast-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 50Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: steadfast-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7301
            runAsGroup: 7301
            fsGroup: 7301
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: steadfast:0.7.0
              command: [/usr/lib/steadfast/backup, /backups]
              env:
                - { name: KEEP, value: "48" }
                - { name: STEADFAST_ENDPOINTS, value: "steadfast:7301" }
                - { name: STEADFAST_TOKEN_FILE, value: /etc/steadfast/token }
                # TLS:
                # - { name: STEADFAST_CA, value: /etc/steadfast/ca.pem }
                # - { name: STEADFAST_CERT, value: /etc/steadfast/node.pem }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: token, mountPath: /etc/steadfast, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: steadfast-backups }
            - name: token
              secret: { secretName: steadfast, defaultMode: 0440 }
