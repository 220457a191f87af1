/**
 * Finds the directories in which this node's container runtime looks for CNI plugins and
 * configuration. The manifest mounts the default directories, but containerd uses different ones on
 * Debian and MicroK8s. Installing to the wrong place would appear to succeed, yet no pod would
 * start.
 * Source: the status response of containerd's `cri` plugin.
 */
import { statSync } from 'node:fs';
import { errorText } from '../../../lib/core/errors.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { findContainerRuntime, resolveInRoot } from '../runtime/cri-client.ts';

/** The paths of the CNI directories in this container. */
export interface CniDirectories {
  readonly pluginDirectory: string;
  /** The path by which processes on the host reach `pluginDirectory`. */
  readonly pluginDirectoryOnHost: string;
  readonly configDirectory: string;
}

/**
 * Maximum number of attempts to ask the container runtime for its CNI directories. Retries are
 * needed because the runtime may be restarting. If all attempts fail, the default directories are
 * used, which may be wrong.
 */
const ATTEMPTS = 10;
const RETRY_MS = 1_000;
/** Extracts the CNI directories from the runtime's CNI settings. */
const CNI_SETTINGS = /"PluginDirs":(\[[^\]]*\]),"PluginConfDir":("[^"]*")/;

/**
 * Asks the container runtime for its CNI directories. Falls back to the mounted directories if the
 * runtime does not report any.
 * @param mounted The directories that the manifest mounts.
 * @param procPath The mount point of the host's /proc.
 */
export async function findCniDirectories(
  mounted: CniDirectories,
  procPath: string,
  log: Logger,
  sleep: (ms: number) => Promise<void>,
): Promise<CniDirectories> {
  try {
    const runtime = findContainerRuntime(procPath);
    if (runtime === null) return mounted;
    const { root, cri } = runtime;
    const json = await withRetries(() => cri.cniSettings(), sleep);
    const settings = CNI_SETTINGS.exec(json);
    if (settings === null) return mounted;
    const plugins = JSON.parse(settings[1] ?? '') as readonly string[];
    const directories = {
      pluginDirectory: choose(mounted.pluginDirectory, root, plugins),
      configDirectory: choose(mounted.configDirectory, root, [JSON.parse(settings[2] ?? '')]),
    };
    for (const [what, directory] of Object.entries(directories)) {
      if (directory.startsWith(root)) {
        const path = directory.slice(root.length);
        log.info('the container runtime uses a non-default CNI directory', { what, path });
      }
    }
    const chosen = fileIdentity(directories.pluginDirectory);
    const pluginsOnHost = plugins.find(
      (path) => fileIdentity(resolveInRoot(root, path)) === chosen,
    );
    return {
      ...directories,
      pluginDirectoryOnHost: pluginsOnHost ?? mounted.pluginDirectoryOnHost,
    };
  } catch (error) {
    log.info("failed to determine the container runtime's CNI directories; using the defaults", {
      error: errorText(error),
    });
    return mounted;
  }
}

/**
 * Chooses the CNI directory to install into. Returns `mounted`, the default directory, if it is one
 * of the `directories` that the container runtime uses. Otherwise returns the first of those
 * directories.
 */
function choose(mounted: string, root: string, directories: readonly string[]): string {
  const found = directories.map((directory) => resolveInRoot(root, directory));
  const isMounted = found.some((directory) => fileIdentity(directory) === fileIdentity(mounted));
  return isMounted ? mounted : (found[0] ?? mounted);
}

/**
 * Returns a string that consists of a directory's device and inode numbers. Comparing these strings
 * shows whether two paths refer to the same directory.
 */
function fileIdentity(path: string): string {
  const found = statSync(path, { throwIfNoEntry: false });
  return found === undefined ? path : `${found.dev}:${found.ino}`;
}

async function withRetries(
  query: () => Promise<string>,
  sleep: (ms: number) => Promise<void>,
): Promise<string> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await query();
    } catch (error) {
      if (attempt === ATTEMPTS) throw error;
      await sleep(RETRY_MS);
    }
  }
}
