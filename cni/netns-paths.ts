/**
 * Where the network namespace of a pod is, as the container runtime of the host names it. Seen from
 * inside a container, the host's files are below the root of its first process, and its process ids
 * count only in its own /proc.
 */

/** @param procPath `--proc-path`. @returns paths for this process; the first that exists counts. */
export function netnsPaths(path: string, procPath: string): readonly string[] {
  const process = /^\/proc\/(?=\d)/.exec(path);
  if (process !== null) return [`${procPath}/${path.slice(process[0].length)}`];
  // An absolute link such as /var/run -> /run would lead back into our own files.
  const direct = path.replace(/^\/var\/run\//, '/run/');
  return [path, `${procPath}/1/root${direct}`, `${procPath}/1/root${path}`];
}
