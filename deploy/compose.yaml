# Three sites on one machine, to try fanout: headquarters, a province and a city, each with a registry of its own.
# docs/install/embedded.md shows how to use it.
name: fanout

x-container: &container
  image: ${FANOUT_IMAGE:?set it to where you pushed the image of "make package"}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-agent: &agent
  <<: *container
  command: [--config, /etc/fanoutd.yaml]
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: [CMD, fanoutd, --config, /etc/fanoutd.yaml, --ready]
    interval: 5s
    timeout: 10s
    start_period: 1m

# These create the certificates and end. Each site only gets its own.
x-certificate: &certificate
  <<: *container
  entrypoint: [fanoutctl]
  network_mode: none
  depends_on: {authority: {condition: service_completed_successfully}}

services:
  hq-a:
    <<: *agent
    environment: {SITE: hq-a, GROUP: hq, HOST: hq-a, PARENT: ""}
    depends_on: {hq-a-certificate: {condition: service_completed_successfully}}
    ports: ["127.0.0.1:5001:5000", "127.0.0.1:7402:7402"]
    volumes: ["./compose/fanoutd.yaml:/etc/fanoutd.yaml:ro", "hq-a-certificate:/etc/fanout:ro", "hq-a:/var/lib/fanoutd"]
  gd-a:
    <<: *agent
    environment: {SITE: gd-a, GROUP: hq/gd, HOST: gd-a, PARENT: "hq-a:7400"}
    depends_on: {gd-a-certificate: {condition: service_completed_successfully}}
    ports: ["127.0.0.1:5002:5000"]
    volumes: ["./compose/fanoutd.yaml:/etc/fanoutd.yaml:ro", "gd-a-certificate:/etc/fanout:ro", "gd-a:/var/lib/fanoutd"]
  sz-a:
    <<: *agent
    environment: {SITE: sz-a, GROUP: hq/gd/sz, HOST: sz-a, PARENT: "gd-a:7400"}
    depends_on: {sz-a-certificate: {condition: service_completed_successfully}}
    ports: ["127.0.0.1:5003:5000"]
    volumes: ["./compose/fanoutd.yaml:/etc/fanoutd.yaml:ro", "sz-a-certificate:/etc/fanout:ro", "sz-a:/var/lib/fanoutd"]

  authority:
    <<: *container
    entrypoint: [fanoutctl]
    command: [ca, init, --if-missing, --dir, /var/lib/fanoutd, --trust-domain, fanout.internal]
    network_mode: none
    volumes: ["authority:/var/lib/fanoutd"]
  hq-a-certificate:
    <<: *certificate
    command: [ca, issue, --ca-dir, /var/lib/fanoutd, --group, hq, --site, hq-a, --out, /etc/fanout]
    volumes: ["authority:/var/lib/fanoutd", "hq-a-certificate:/etc/fanout"]
  gd-a-certificate:
    <<: *certificate
    command: [ca, issue, --ca-dir, /var/lib/fanoutd, --group, hq/gd, --site, gd-a, --out, /etc/fanout]
    volumes: ["authority:/var/lib/fanoutd", "gd-a-certificate:/etc/fanout"]
  sz-a-certificate:
    <<: *certificate
    command: [ca, issue, --ca-dir, /var/lib/fanoutd, --group, hq/gd/sz, --site, sz-a, --out, /etc/fanout]
    volumes: ["authority:/var/lib/fanoutd", "sz-a-certificate:/etc/fanout"]

volumes:
  authority:
  hq-a-certificate:
  gd-a-certificate:
  sz-a-certificate:
  hq-a:
  gd-a:
  sz-a:
