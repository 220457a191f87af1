name: proxy

services:
  caddy:
    image: caddy:alpine
    ports: ["80:80"]
    # Mount the directory, because a mounted file keeps its old contents if an editor replaces it.
    volumes: ["./conf:/etc/caddy:ro"]
    networks: [proxy]
    restart: unless-stopped

networks:
  proxy: { external: true }
