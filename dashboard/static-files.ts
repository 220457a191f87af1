/** Reads the dashboard's static files from the build output. */
import { existsSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { RequestError } from '../core/errors.js';

export type DashboardFileName = 'index.html' | 'app.js' | 'style.css';

/**
 * Returns the contents of one of the dashboard's static files. The `dashboard/browser` directory is
 * found by searching upwards from this module, whose location depends on how it was bundled.
 * @throws {RequestError} With code `page-missing` if the build does not include the dashboard.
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
