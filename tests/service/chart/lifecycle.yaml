# The values for tests/service/kubelet.
image: {repository: localhost/quorate, tag: test, pullPolicy: Never}
certManager: {enabled: true}
aclSecret: users
cache: all
members:
  persistence: {enabled: false}
  # All pods must fit on one processor, and the memory must fill up quickly.
  resources: {cpu: 100m, memory: 128Mi}
  limitCpu: false
applications:
  - name: web
    containers:
      - name: web
        image: localhost/tools:test
        imagePullPolicy: Never
        resources:
          limits: {cpu: 50m, memory: 32Mi}
        command:
          - bash
          - -c
          # After SIGTERM, it drains until the test sends SIGUSR1.
          - |
            trap 'echo draining' TERM
            trap 'echo "last request: `redis-cli -p 7379 set last 1`"; exit 0' USR1
            echo "first request: `redis-cli -p 7379 set first 1`"
            redis-cli -p 7379 subscribe news &
            sleep infinity &
            while true; do wait; done
