# A pod in which to run `steadfast cluster recover` on a surviving volume. Name your image and that volume's claim,
# and the chart's userId if you have changed it. Add each further survivor as the two commented lines show.
apiVersion: v1
kind: Pod
metadata:
  name: steadfast-recover
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 7301
    runAsGroup: 7301
    fsGroup: 7301
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: recover
      image: steadfast:0.7.0
      command: [sleep, "86400"]
      env:
        # The command works on a copy of each snapshot.
        - { name: TMPDIR, value: /data }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: data, mountPath: /data }
        # - { name: survivor-3, mountPath: /survivor-3 }
  volumes:
    - name: data
      persistentVolumeClaim: { claimName: data-steadfast-2 }
    # - { name: survivor-3, persistentVolumeClaim: { claimName: data-steadfast-3 } }
