# A holder and a standby on one PostgreSQL server, for clients on this host; see docs/operations/high-availability.md.
# The database is not replicated here. Run this in the root of the checkout, to which the paths below are relative:
#
#   DATABASE_PASSWORD=... ADMIN_PASSWORD=... docker compose --project-directory . --file packaging/compose.ha.yaml up --detach
name: packhorse-ha

x-broker: &broker
  build: .
  restart: unless-stopped
  depends_on:
    database:
      condition: service_healthy
  environment:
    PACKHORSE_STORE__URL: postgres://packhorse@database/packhorse?sslmode=disable
    PGPASSWORD: ${DATABASE_PASSWORD:?}
    PACKHORSE_AUTH__ADMIN_PASSWORD: ${ADMIN_PASSWORD:?}
    # Connections through a published port do not come from loopback. Remove this before publishing ports to a network.
    PACKHORSE_AUTH__ALLOW_PLAINTEXT: "true"
  healthcheck:
    test: ["CMD", "curl", "--fail", "--silent", "--noproxy", "*", "http://127.0.0.1:8672/readyz?standby=ok"]
  read_only: true
  # An import from standard input is copied to a temporary file.
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  stop_grace_period: 30s

services:
  database:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_USER: packhorse
      POSTGRES_PASSWORD: ${DATABASE_PASSWORD:?}
    healthcheck:
      test: ["CMD", "pg_isready", "--host", "127.0.0.1", "--username", "packhorse"]
      interval: 2s
      retries: 60
    volumes:
      - database:/var/lib/postgresql/data

  first:
    <<: *broker
    command: ["serve", "--node", "a", "--advertise", "127.0.0.1:5672"]
    ports:
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:8672:8672"

  second:
    <<: *broker
    command: ["serve", "--node", "a", "--advertise", "127.0.0.1:5673"]
    ports:
      - "127.0.0.1:5673:5672"
      - "127.0.0.1:8673:8672"

volumes:
  database:
