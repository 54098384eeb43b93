# One broker for clients on this host. Put the password of the user "admin" into secrets/admin-password first.
# docs/getting-started/install.md explains how to serve a network. Run this in the root of the checkout:
#
#   docker compose --project-directory . --file packaging/compose.yaml up --detach
#
# The paths below are relative to the project directory, and its name becomes a part of the volume's name.
services:
  packhorse:
    build: .
    restart: unless-stopped
    ports:
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:8672:8672"
    environment:
      PACKHORSE_AUTH__ADMIN_PASSWORD_FILE: /run/secrets/admin-password
      # Connections through a published port do not come from loopback. Remove this before publishing ports to a network.
      PACKHORSE_AUTH__ALLOW_PLAINTEXT: "true"
    secrets:
      - admin-password
    volumes:
      - data:/var/lib/packhorse
    read_only: true
    # An import from standard input is copied to a temporary file.
    tmpfs:
      - /tmp
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    stop_grace_period: 30s

secrets:
  admin-password:
    file: secrets/admin-password

volumes:
  data:
