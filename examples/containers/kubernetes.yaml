# Three php-fpm pods as one cluster, on three machines with Kubernetes 1.30 or later. See docs/CONTAINERS.md.
# Set the secret and the image in your copy. Then:
#
#   kubectl apply -f kubernetes.yaml
#   kubectl rollout status deployment/web
#   kubectl exec deployment/web -- ephpm-kv status
#
# Let your web server pass requests to web:9000.

apiVersion: v1
kind: Secret
metadata:
  name: web-ephpm-kv
stringData:
  # No pod becomes ready until you replace the line. Keep the result out of version control.
  secret: |
    # Replace this line with the output of: openssl rand -hex 32
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: web-ephpm-kv
data:
  php.ini: |
    ephpm_kv.bind=0.0.0.0:7400
    ephpm_kv.advertise="${POD_IP}:7400"
    ephpm_kv.join=web-peers:7400
    ; The pods of one machine fail together, so copies and witnesses go to other machines.
    ephpm_kv.zone="${NODE_NAME}"
    ephpm_kv.secret_file=/etc/ephpm_kv/secret
    ; Set this if most pods can be killed at once, as on spot machines: the rest then go on without a person.
    ; But if pods are only cut off from each other for that long, a lock can have two winners.
    ;ephpm_kv.failover_after=60
  php-fpm.conf: |
    [global]
    ; At a stop, running requests get this long to finish.
    process_control_timeout = 10s
---
# The pods find each other by this name.
apiVersion: v1
kind: Service
metadata:
  name: web-peers
spec:
  clusterIP: None
  # A pod is ready only after it has found the others.
  publishNotReadyAddresses: true
  selector:
    app: web
  ports:
    - { name: gossip, port: 7400, protocol: UDP }
    - { name: data, port: 7400, protocol: TCP }
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector:
    app: web
  ports:
    - { name: fastcgi, port: 9000 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  # The keys live in the pods. So a new pod must run before the last old one stops.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # Longer than preStop, so that two old pods do not leave together.
  minReadySeconds: 5
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      # preStop, process_control_timeout, up to 25 s for handing the keys over, and time for the snapshot.
      terminationGracePeriodSeconds: 45
      # With that of the container, it meets the Pod Security Standard "restricted".
      securityContext:
        # www-data in the Debian images. The group may read the secret.
        runAsNonRoot: true
        runAsUser: 33
        runAsGroup: 33
        fsGroup: 33
        seccompProfile: { type: RuntimeDefault }
      # The death of one machine must not take a majority. To try this file on fewer than three, remove minDomains.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          minDomains: 3
          # A machine that takes no pods does not count as an empty one.
          nodeTaintsPolicy: Honor
          # A rollout spreads the new pods without regard to the old ones, which are about to go.
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app: web
      containers:
        - name: php
          # Your application's image, built from php-ephpm_kv.
          image: php-ephpm_kv
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          readinessProbe:
            exec:
              command: [ephpm-kv, ready]
            periodSeconds: 2
            timeoutSeconds: 3
          # Not `ephpm-kv ready`: a restart does not help a pod that waits for others.
          livenessProbe:
            tcpSocket:
              port: 9000
            initialDelaySeconds: 10
          lifecycle:
            # Requests still arrive until the Service has dropped the pod everywhere.
            preStop:
              exec:
                command: [sleep, "3"]
          # No CPU limit: a throttled pod is ejected, and the others do its work.
          resources:
            requests: { cpu: 250m, memory: 512Mi }
            limits: { memory: 512Mi }
          volumeMounts:
            - { name: settings, subPath: php.ini, mountPath: /usr/local/etc/php/conf.d/zz-ephpm_kv.ini }
            - { name: settings, subPath: php-fpm.conf, mountPath: /usr/local/etc/php-fpm.d/zz-ephpm_kv.conf }
            - { name: secret, mountPath: /etc/ephpm_kv, readOnly: true }
            - { name: snapshot, mountPath: /var/lib/ephpm_kv }
      volumes:
        - name: settings
          configMap:
            name: web-ephpm-kv
        - name: secret
          secret:
            secretName: web-ephpm-kv
            # 0440. A secret that all users can read is refused.
            defaultMode: 288
        # It outlives a restart of the container, but not the pod.
        - name: snapshot
          emptyDir: {}
---
# A drain of machines evicts one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: web
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: web
