# Three nodes on Kubernetes, one database. docs/deploy.md#kubernetes has the commands, and the secret that they need.
apiVersion: v1
kind: Service
metadata: {name: nodes}  # a name for each pod, nodedb-0.nodes and so on, which stays when its address changes
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # nodes need each other before any of them is ready
  selector: {app: nodedb}
  ports:
    - {name: redis, port: 6379}
    - {name: sentinel, port: 26379}
    - {name: postgresql, port: 5432}
---
apiVersion: v1
kind: Service
metadata: {name: nodedb}  # for clients: any node that serves
spec:
  selector: {app: nodedb}
  ports:
    - {name: redis, port: 6379}
    - {name: postgresql, port: 5432}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: nodedb}
spec:
  maxUnavailable: 1  # the other two go on
  selector:
    matchLabels: {app: nodedb}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nodedb}
spec:
  serviceName: nodes
  replicas: 3  # drain a pod before lowering this; apply also undoes kubectl scale
  podManagementPolicy: Parallel  # no node is ready before the others run
  selector:
    matchLabels: {app: nodedb}
  template:
    metadata:
      labels: {app: nodedb}
    spec:
      enableServiceLinks: false
      terminationGracePeriodSeconds: 730  # the wait in preStop, and the largest [supervise] unready_ms and drain_ms
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch  # or each mount changes every file
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: nodedb}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: nodedb}
      initContainers:
        # With some drivers each mount opens the private keys to the group all the same, and the node would refuse them.
        - name: private-keys
          image: nodedb-node
          command: [sh, -ec, "[ ! -d /data/tls ] || chmod -R go= /data/tls"]
          resources:  # without them the pod is not Guaranteed, and is among the first that a host short of memory kills
            requests: {cpu: 100m, memory: 64Mi}
            limits: {cpu: 100m, memory: 64Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
      containers:
        - name: node
          image: nodedb-node  # made with the Dockerfile
          command: [nodedb-node, start]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODES, value: nodes.$(NAMESPACE).svc}
            - {name: NODEDB_NODE_ANNOUNCE, value: $(POD).$(NODES)}
            - {name: NODEDB_NODE_BIND, value: 0.0.0.0}
            - {name: NODEDB_NODE_DATA_DIR, value: /data}
            - name: NODEDB_NODE_ZONE  # pods get this label of their host from Kubernetes 1.35 on
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: NODEDB_PEERS_SECRET_FILE, value: /secrets/cluster-secret}
            - name: NODEDB_PEERS_FOUNDERS  # stays the same for any number of replicas from three on
              value: nodedb-0.$(NODES):6490,nodedb-1.$(NODES):6490,nodedb-2.$(NODES):6490
            - {name: NODEDB_PEERS_SEEDS, value: "$(NODES):6490"}  # all pods
            - {name: NODEDB_CPU_WORKERS, value: "2"}  # to change it later, see docs/scaling.md
            - {name: NODEDB_SUPERVISE_UNREADY_MS, value: "5000"}  # a Service sends clients to a deleted pod for a moment
            - {name: NODEDB_CLIENTS_PASSWORD_FILE, value: /secrets/password}
            - {name: NODEDB_HTTP_TOKEN_FILE, value: /secrets/admin-token}  # one for all pods, for Prometheus
            - {name: NODEDB_CLIENTS_SENTINEL_PORT, value: "26379"}
            - {name: NODEDB_SQL_PORT, value: "5432"}  # logins from other pods need TLS: see docs/deploy.md#kubernetes
          ports:
            - {name: redis, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
            - {name: postgresql, containerPort: 5432}
            - {name: http, containerPort: 6480}
            # Peers use 6490 and 6500 + worker, by UDP and by TCP. Only UDP is listed, as apply confuses equal numbers.
            - {name: peers, containerPort: 6490, protocol: UDP}
          # The next pod may be stopped: this one has caught up. It is not ready before, so updates and evictions wait.
          startupProbe:
            httpGet: {path: "/readyz?exclude=wal,disk", port: http}
            periodSeconds: 2
            failureThreshold: 1000000  # a restart would not help a node that waits for the others
          # This pod can serve. With a full disk it stays ready, so that clients can read and delete. It also does while
          # some keys have no majority, unless it is cut off itself.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=leaders,replicas,wal,disk", port: http}
            periodSeconds: 2
          # This pod may be stopped: every group has a majority without it. A rollout with the policy Parallel may
          # delete this pod while another one is down, so it waits long enough for that one to be rescheduled.
          lifecycle:
            preStop:
              exec: {command: [nodedb-node, node, can-stop, --wait, "600"]}
          resources:
            requests: {cpu: "2", memory: 2Gi}
            limits: {cpu: "2", memory: 2Gi}  # without a CPU limit, all pods of a host would pin the same cores
          resizePolicy:  # the node reads its memory limit only when it starts
            - {resourceName: memory, restartPolicy: RestartContainer}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: nodedb}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
