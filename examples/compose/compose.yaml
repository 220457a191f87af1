name: shop

services:
  web:
    image: nginx:alpine
    ports: ["${PORT:-8080}:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/default.conf:ro"]
    depends_on: [app]
    restart: unless-stopped

  app:
    image: python:3-alpine
    command: [python3, /app.py]
    volumes: ["./app.py:/app.py:ro"]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8000/health"]
      interval: 2s
      timeout: 5s
      retries: 3
      start_period: 30s
    depends_on: [db]
    restart: unless-stopped

  db:
    image: redis:alpine
    command: [redis-server, --appendonly, "yes"]
    volumes: ["data:/data"]
    restart: unless-stopped

volumes:
  data:
