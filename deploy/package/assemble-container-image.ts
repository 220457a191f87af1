/**
 * Assembles the container image's `/opt/weave-net` for this machine's architecture. The directory
 * contains the same Node.js binary and libraries as the release packages. The Dockerfile runs this
 * program.
 *
 *   node deploy/package/assemble-container-image.ts --out DIRECTORY
 */
import { copyFileSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { copyRuntimeFiles } from './build-node-programs.ts';
import { stripNativeCode } from './elf-files.ts';
import { writeCodeCaches } from './executables.ts';
import { fetchNode } from './fetch-npm-package.ts';
import { writeSbomAndLicences } from './sbom-and-licences.ts';

const root = fileURLToPath(new URL('../..', import.meta.url));
const { out } = parseProgramOptions({
  options: { out: { type: 'string', default: join(root, 'dist-packages/image') } },
}).values;
const architecture = process.arch === 'arm64' ? 'arm64' : 'x64';
const cache = join(root, 'dist-packages/runtimes');
const node = fetchNode(architecture, cache);

mkdirSync(out, { recursive: true });
copyFileSync(join(node, 'bin/node'), join(out, 'node'));
copyRuntimeFiles(root, out, architecture);
stripNativeCode(out, architecture);
writeCodeCaches(join(out, 'node'), join(out, 'dist'));
writeSbomAndLicences(root, out, architecture, node);
