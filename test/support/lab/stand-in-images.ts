/**
 * Builds stand-ins for Docker Hub's Caddy, nginx, Python and Redis images from the test machine's
 * Debian packages.
 * They are small, because Docker's vfs driver copies the image for every container.
 */
import { cpSync, mkdirSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { runSync } from '../shell.ts';
import { addProgram } from './image-tree.ts';

/** Each image's main program, its Dockerfile instructions, and the function that adds its files. */
const IMAGES = {
  'caddy:alpine': {
    program: 'caddy',
    settings: [
      'CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"]',
    ],
    fill: (root: string) => addProgram(root, '/usr/bin/caddy'),
  },
  'nginx:alpine': {
    program: 'nginx',
    settings: ['CMD ["nginx", "-g", "daemon off;"]'],
    fill: addNginx,
  },
  'python:3-alpine': { program: '/usr/bin/python3', settings: [], fill: addPython },
  'redis:alpine': { program: 'redis-check-rdb', settings: ['WORKDIR /data'], fill: addRedis },
};
export type StandInImage = keyof typeof IMAGES;

/** Returns the programs that the images are made from. Tests must require them first. */
export const programsOfImages = (names: readonly StandInImage[]): string[] =>
  names.map((name) => IMAGES[name].program);

const NGINX_CONFIG = `
user root;
pid /tmp/nginx.pid;
error_log stderr;
events {}
http {
  access_log off;
  include /etc/nginx/conf.d/*.conf;
}`;

/** Writes the images to `folder`. Returns the `docker import` commands to run in that directory. */
export function packStandInImages(folder: string, names: readonly StandInImage[]): string[] {
  return names.map((name) => {
    const { settings, fill } = IMAGES[name];
    const archive = `${name.replace(':', '-')}.tar`;
    const root = join(folder, `${archive}.tree`);
    addBase(root);
    fill(root);
    runSync(['tar', '-C', root, '--remove-files', '-cf', join(folder, archive), '.']);
    const changes = settings.map((setting) => `--change '${setting}'`);
    return ['docker import', ...changes, archive, name].join(' ');
  });
}

function addBase(root: string): void {
  addProgram(root, '/bin/busybox');
  for (const name of ['nc', 'nslookup', 'sh', 'wget'])
    symlinkSync('busybox', join(root, 'usr/bin', name));
  for (const path of ['etc', 'tmp']) mkdirSync(join(root, path));
  writeFileSync(join(root, 'etc/passwd'), 'root:x:0:0::/:/usr/bin/sh\n');
  writeFileSync(join(root, 'etc/group'), 'root:x:0:\n');
}

function addNginx(root: string): void {
  addProgram(root, '/usr/sbin/nginx');
  for (const path of ['etc/nginx/conf.d', 'var/lib/nginx', 'var/log/nginx']) {
    mkdirSync(join(root, path), { recursive: true });
  }
  writeFileSync(join(root, 'etc/nginx/nginx.conf'), NGINX_CONFIG);
}

function addPython(root: string): void {
  addProgram(root, '/usr/bin/python3');
  // Copy only the modules that an HTTP server loads, with their bytecode.
  const script = `import encodings.idna, http.server, signal, sys
for module in list(sys.modules.values()):
  for path in getattr(module, '__file__', None), getattr(module, '__cached__', None):
    if path: print(path)`;
  const files = runSync(['/usr/bin/python3', '-I', '-S', '-c', script]).trim().split('\n');
  for (const file of files) cpSync(file, join(root, file), { preserveTimestamps: true });
  // Python finds its library by this directory.
  const version = basename(realpathSync('/usr/bin/python3'));
  mkdirSync(join(root, 'usr/lib', version, 'lib-dynload'), { recursive: true });
}

function addRedis(root: string): void {
  // The binary acts as the server when it has another name.
  addProgram(root, '/usr/bin/redis-check-rdb');
  symlinkSync('redis-check-rdb', join(root, 'usr/bin/redis'));
  // Docker Hub's build accepts connections from other containers by default.
  const script = '#!/usr/bin/sh\nexec redis "$@" --protected-mode no\n';
  writeFileSync(join(root, 'usr/bin/redis-server'), script, { mode: 0o755 });
}
