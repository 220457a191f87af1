name: proxy

services:
  caddy:
    image: caddy:alpine
    ports: ["80:80"]
    volumes: ["./Caddyfile:/etc/caddy/Caddyfile:ro"]
    networks: [proxy]
    restart: unless-stopped

networks:
  proxy: { external: true }
