# A replica set of three members, for clients on this host; see docs/operations/replica-sets.md. All three copies are on
# one machine here. Create secrets/admin-password and secrets/replication-secret as docs/getting-started/install.md shows.
# Run this in the root of the checkout, to which the paths below are relative:
#
#   docker compose --project-directory . --file packaging/compose.replicas.yaml up --detach
name: packhorse-replicas

x-member: &member
  build: .
  restart: unless-stopped
  environment:
    PACKHORSE_REPLICATION__MEMBERS: a=a:5680,b=b:5680,c=c:5680
    PACKHORSE_REPLICATION__SECRET_FILE: /run/secrets/replication-secret
    PACKHORSE_AUTH__ADMIN_PASSWORD_FILE: /run/secrets/admin-password
    # Connections through a published port do not come from loopback. Remove this before publishing ports to a network.
    PACKHORSE_AUTH__ALLOW_PLAINTEXT: "true"
  secrets:
    - admin-password
    - replication-secret
  read_only: true
  # An import from standard input is copied to a temporary file.
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  stop_grace_period: 30s

# No member may depend on another's health, because the set is founded only when all of them answer.
# Clients fail over to the addresses that the members advertise, so those are the published ones.
services:
  a:
    <<: *member
    command: ["serve", "--node", "a", "--advertise", "127.0.0.1:5672"]
    ports:
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:8672:8672"
    volumes:
      - data-a:/var/lib/packhorse

  b:
    <<: *member
    command: ["serve", "--node", "b", "--advertise", "127.0.0.1:5673"]
    ports:
      - "127.0.0.1:5673:5672"
      - "127.0.0.1:8673:8672"
    volumes:
      - data-b:/var/lib/packhorse

  c:
    <<: *member
    command: ["serve", "--node", "c", "--advertise", "127.0.0.1:5674"]
    ports:
      - "127.0.0.1:5674:5672"
      - "127.0.0.1:8674:8672"
    volumes:
      - data-c:/var/lib/packhorse

secrets:
  admin-password:
    file: secrets/admin-password
  replication-secret:
    file: secrets/replication-secret

volumes:
  data-a:
  data-b:
  data-c:
