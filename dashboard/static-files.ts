/** Reads the dashboard's static files from the build output. */
import { existsSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { RequestError } from '../core/errors.js';

export type DashboardFileName = 'index.html' | 'app.js' | 'style.css';

/**
 * Returns the contents of a static file. It searches the parent directories for
 * `dashboard/browser`, because the depth of this module depends on how it was bundled.
 * @throws {RequestError} `page-missing`
 */
export async function readDashboardFile(name: DashboardFileName): Promise<string> {
  let directory = dirname(fileURLToPath(import.meta.url));
  while (!existsSync(join(directory, 'dashboard/browser/app.js'))) {
    const parent = dirname(directory);
    if (parent === directory) {
      throw new RequestError('page-missing', 'the dashboard is not included in this build', 404);
    }
    directory = parent;
  }
  return await readFile(join(directory, 'dashboard/browser', name), 'utf8');
}
