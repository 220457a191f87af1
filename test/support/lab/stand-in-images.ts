/**
 * Builds stand-ins for Docker Hub's nginx, Python and Redis images from the test machine's Debian
 * packages. They are small, because Docker's vfs driver copies the image for every container.
 */
import { cpSync, mkdirSync, realpathSync, symlinkSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { runSync } from '../shell.js';
import { addProgram } from './image-tree.js';

/** The programs that the images are made from. Tests must require them first. */
export const IMAGE_PROGRAMS = ['nginx', '/usr/bin/python3', 'redis-check-rdb'];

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
export function packStandInImages(folder: string): string[] {
  const pack = (
    name: string,
    settings: readonly string[],
    fill: (root: string) => void,
  ): string => {
    const archive = `${name.replace(':', '-')}.tar`;
    const root = join(folder, `${archive}.tree`);
    addBase(root);
    fill(root);
    runSync(['tar', '-C', root, '--remove-files', '-cf', join(folder, archive), '.']);
    const changes = settings.map((setting) => `--change '${setting}'`);
    return ['docker import', ...changes, archive, name].join(' ');
  };
  return [
    pack('nginx:alpine', ['CMD ["nginx", "-g", "daemon off;"]'], addNginx),
    pack('python:3-alpine', [], addPython),
    pack('redis:alpine', ['WORKDIR /data'], addRedis),
  ];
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
