# Diagnoses a cluster through NATS, from inside Kubernetes. It needs no permissions: it has no service account token.
# The secret contains system-account credentials:
#   kubectl create secret generic symphony-doctor --from-file=system.creds
# The Job fails if there are errors. Read the report with: kubectl logs job/symphony-doctor
apiVersion: batch/v1
kind: Job
metadata:
  name: symphony-doctor
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: symphony-doctor
          image: symphony-doctor:0.6.0
          args: [run, --server, "nats://symphony:4222", --creds, /credentials/system.creds]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: credentials, mountPath: /credentials, readOnly: true}
      volumes:
        - name: credentials
          secret: {secretName: symphony-doctor, defaultMode: 0440}
