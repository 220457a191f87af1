services:
  app:
    image: python:3-alpine
    command: [python3, /app.py]
    volumes: ["../compose/app.py:/app.py:ro"]
    networks:
      # Every project has an `app` on this network, so the proxy uses the project's name.
      proxy: { aliases: ["${COMPOSE_PROJECT_NAME}"] }
      private:
    depends_on: [db]
    restart: unless-stopped

  db:
    image: redis:alpine
    command: [redis-server, --appendonly, "yes"]
    volumes: ["data:/data"]
    networks: [private]
    restart: unless-stopped

volumes:
  data:

networks:
  proxy: { external: true }
  private: { internal: true, driver: weavemesh, ipam: { driver: weavemesh } }
