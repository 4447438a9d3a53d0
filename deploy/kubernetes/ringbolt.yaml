# A three-node cluster with replicated streams. docs/operating/containers.md explains how to apply it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringbolt
data:
  ringbolt.toml: |
    nats = "0.0.0.0:4222"
    native = "0.0.0.0:7700"
    admin = "0.0.0.0:9090"
    streams_directory = "/var/lib/ringbolt/streams"

    access_file = "/etc/ringbolt-secrets/access.conf"
    admin_reader_token_file = "/etc/ringbolt-secrets/reader-token"
    tls_ca_file = "/etc/ringbolt-secrets/ca.pem"
    tls_cert_file = "/etc/ringbolt-secrets/node.pem"
    tls_key_file = "/etc/ringbolt-secrets/node.key"
    tls_admin = "required"

    cluster = "0.0.0.0:6222"
    cluster_name = "ringbolt"
    cluster_user = "route"
    cluster_expected_nodes = 3
    # Pod addresses change, so clients reconnect through the Service.
    cluster_no_advertise = "yes"
---
# For clients.
apiVersion: v1
kind: Service
metadata:
  name: ringbolt
spec:
  selector: {app.kubernetes.io/name: ringbolt}
  ports:
    - {name: nats, port: 4222, targetPort: nats}
    - {name: native, port: 7700, targetPort: native}
---
# For routes and for Prometheus. The nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: ringbolt-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: ringbolt}
  ports:
    - {name: cluster, port: 6222, targetPort: cluster}
    - {name: admin, port: 9090, targetPort: admin}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringbolt
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ringbolt}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringbolt
spec:
  replicas: 3
  serviceName: ringbolt-nodes
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: ringbolt}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ringbolt}
    spec:
      automountServiceAccountToken: false
      # Service links would add RINGBOLT_ variables, which look like settings.
      enableServiceLinks: false
      # Keep this above drain_time_max.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # For io_uring: {type: Localhost, localhostProfile: ringbolt.json}
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ringbolt}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: ringbolt}
      containers:
        - name: ringbolt
          # Build deploy/Containerfile, and name your registry here.
          image: localhost/ringbolt:0.7.0
          env:
            - name: RINGBOLT_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # Without the final dot, a wildcard record in a search domain could answer for this name.
            - name: RINGBOLT_CLUSTER_DNS
              value: ringbolt-nodes.$(NAMESPACE).svc.cluster.local.:6222
            - name: RINGBOLT_CLUSTER_PASSWORD
              valueFrom:
                secretKeyRef: {name: ringbolt, key: route-password}
          ports:
            - {name: nats, containerPort: 4222}
            - {name: native, containerPort: 7700}
            - {name: cluster, containerPort: 6222}
            - {name: admin, containerPort: 9090}
          # The server derives its shard count and its memory limit from these.
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {cpu: "2", memory: 2Gi}
          # Allows 30 minutes to recover the streams.
          startupProbe:
            httpGet: {path: /readyz, port: admin, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 900
          # A rolling update or a drain stops the next pod only once this one's replicas are current.
          readinessProbe:
            httpGet: {path: "/readyz?replicas=current", port: admin, scheme: HTTPS}
            periodSeconds: 2
          # A restart does not help with a full disk or a lost quorum, so this checks only the shards.
          livenessProbe:
            httpGet: {path: "/healthz?js-enabled-only=true", port: admin, scheme: HTTPS}
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/ringbolt}
            - {name: secrets, mountPath: /etc/ringbolt-secrets}
            - {name: data, mountPath: /var/lib/ringbolt}
      volumes:
        - name: config
          configMap: {name: ringbolt}
        - name: secrets
          secret: {secretName: ringbolt, defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
