/**
 * Where the container runtime of this node looks for CNI plugins and their configuration. The
 * manifest mounts the usual folders, but containerd has others as Debian and MicroK8s install it:
 * all would look well, and no pod would start. Source: the answer of containerd's `cri` plugin.
 */
import { statSync } from 'node:fs';
import { fromUtf8 } from '../../core/bytes.js';
import { errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { CriClient } from '../runtime/cri-client.js';
import { findRuntime, within } from '../runtime/find-runtime.js';

export interface RuntimeFolders {
  readonly plugins: string;
  readonly configurations: string;
}

/** containerd may just start again, as in an upgrade. Elsewhere nobody would find the plugins. */
const ATTEMPTS = 10;
const RETRY_MS = 1_000;
/** The answer contains JSON. */
const CNI_SETTINGS = /"PluginDirs":(\[[^\]]*\]),"PluginConfDir":("[^"]*")/;

/**
 * @param mounted as the manifest mounts them.
 * @param procPath the host's /proc as mounted here.
 * @returns the mounted ones if the runtime uses them, or does not tell.
 */
export async function findRuntimeFolders(
  mounted: RuntimeFolders,
  procPath: string,
  log: Logger,
  sleep: (ms: number) => Promise<void>,
): Promise<RuntimeFolders> {
  try {
    const runtime = findRuntime(procPath);
    if (runtime === null) return mounted;
    const { root, socketPath } = runtime;
    const status = await retried(() => new CriClient(socketPath).status(), sleep);
    const settings = CNI_SETTINGS.exec(fromUtf8(status));
    if (settings === null) return mounted;
    const plugins = JSON.parse(settings[1] ?? '') as readonly string[];
    const folders = {
      plugins: choose(mounted.plugins, root, plugins),
      configurations: choose(mounted.configurations, root, [JSON.parse(settings[2] ?? '')]),
    };
    for (const [what, folder] of Object.entries(folders)) {
      if (folder.startsWith(root)) {
        const path = folder.slice(root.length);
        log.info('the container runtime uses other CNI folders than usual', { what, path });
      }
    }
    return folders;
  } catch (error) {
    log.info('could not find out which CNI folders the container runtime uses', {
      error: errorText(error),
    });
    return mounted;
  }
}

/** @returns the first of the runtime's folders, unless one of them is mounted. */
function choose(mounted: string, root: string, folders: readonly string[]): string {
  const found = folders.map((folder) => within(root, folder));
  const isMounted = found.some((folder) => idOf(folder) === idOf(mounted));
  return isMounted ? mounted : (found[0] ?? mounted);
}

/** Two paths of a folder have the same. */
function idOf(path: string): string {
  const found = statSync(path, { throwIfNoEntry: false });
  return found === undefined ? path : `${found.dev}:${found.ino}`;
}

async function retried(
  ask: () => Promise<Uint8Array>,
  sleep: (ms: number) => Promise<void>,
): Promise<Uint8Array> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await ask();
    } catch (error) {
      if (attempt === ATTEMPTS) throw error;
      await sleep(RETRY_MS);
    }
  }
}
