/** The files of the status page, as the build has made them. */
import { existsSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { RequestError } from '../core/errors.js';

export type PageFile = 'index.html' | 'app.js' | 'style.css';

/**
 * @returns its text. The folder `dashboard/browser` lies above this file, how far depends on the bundle.
 * @throws {RequestError} `page-missing`
 */
export async function readPageFile(name: PageFile): Promise<string> {
  let folder = dirname(fileURLToPath(import.meta.url));
  while (!existsSync(join(folder, 'dashboard/browser/app.js'))) {
    const above = dirname(folder);
    if (above === folder) {
      throw new RequestError('page-missing', 'the status page is not part of this build', 404);
    }
    folder = above;
  }
  return await readFile(join(folder, 'dashboard/browser', name), 'utf8');
}
