// Looks at the page of a node as people do, in Chromium. Ends with 1 and says what was wrong.
//
// PAGE: JSON with `url`, the tokens `viewer` and `admin`, `markup` (a client whose name is markup), `pictures`
// (a folder for those of the documentation, or empty). Prints `pictured` when the load is to end, and
// `looking` when the node is to die.

const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");

const { url, viewer, admin, markup, pictures } = JSON.parse(process.env.PAGE);
const VIEWS = ["", "clients", `clients/${encodeURIComponent(markup)}`, "topics", "trace", "access", "members", "events"];

const browser = async () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM,
    args: ["--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });

/** A page that fails the test when it writes an error to its console. */
async function open(chrome, options) {
  const context = await chrome.newContext({ viewport: { width: 1280, height: 900 }, acceptDownloads: true, ...options });
  const page = await context.newPage();
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => {
    // The browser's own line for each answer that is none of 200.
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) {
      problems.push(message.text());
    }
  });
  page.setDefaultTimeout(60_000);
  return { page, problems };
}

async function signIn(page, token) {
  await page.goto(url);
  await page.getByLabel("Token").fill(token);
  await page.getByRole("button", { name: "Sign in" }).click();
}

const sees = (page, text) => page.getByText(text).first().waitFor();
const click = (page, name) => page.getByRole("button", { name, exact: true }).first().click();
const confirm = (page, name) => page.getByRole("dialog").getByRole("button", { name, exact: true }).click();

async function roles(page) {
  await signIn(page, "wrong");
  await sees(page, "the token is not known");
  await signIn(page, viewer);
  await sees(page, "(viewer)");
  await sees(page, "ready");
  for (const name of ["Drain", "Remove", "Publish", "Add user", "Add rule", "Start", "End session", "Download a backup"]) {
    for (const view of VIEWS) {
      await page.goto(`${url}/#/${view}`);
      assert.equal(await page.getByRole("button", { name, exact: true }).count(), 0, `${name} in ${view}`);
    }
  }
  await click(page, "Sign out");
  await page.getByLabel("Token").waitFor();
}

/** The node stops knowing the token while somebody looks: the page asks for another one. */
async function expiredToken(page) {
  await signIn(page, viewer);
  await sees(page, "(viewer)");
  const expire = (route) => route.continue({ headers: { ...route.request().headers(), authorization: "Bearer expired" } });
  await page.route("**/api/v1/**", expire);
  await page.getByLabel("Token").waitFor();
  await sees(page, "the token is not known");
  await page.unrouteAll({ behavior: "wait" });
  await page.evaluate(() => sessionStorage.clear());
}

async function topics(page) {
  await page.getByRole("link", { name: "Topics" }).click();
  const topic = "page/<b>bold</b>";
  await page.getByLabel("Topic", { exact: true }).fill(topic);
  await page.getByLabel("Message").fill("<script>alert(1)</script>");
  await page.getByLabel("retained").check();
  await click(page, "Publish");
  await sees(page, "Published: nobody subscribes to it.");
  await page.getByLabel("Topic filter").fill("page/#");
  await page.getByRole("button", { name: topic }).click();
  await sees(page, "<script>alert(1)</script>");
  await click(page, "Delete");
  await confirm(page, "Delete");
  await page.getByRole("region", { name: "Retained messages" }).waitFor({ state: "detached" });
}

/** A column sorts all clients, not only those that are shown, and keeps the keyboard's focus. */
async function sorting(page) {
  const rows = page.getByRole("region", { name: "Clients" }).getByRole("row");
  const beginsWith = (name) => rows.nth(1).filter({ hasText: name }).waitFor();
  await page.getByRole("link", { name: "Clients", exact: true }).click();
  await page.getByLabel("Client", { exact: true }).fill("press");
  await beginsWith("press-01");
  await click(page, "Waiting");
  await beginsWith("press-59");
  await page.keyboard.press("Enter");
  await beginsWith("press-01");
  await click(page, "Next");
  await beginsWith("press-51");
  assert.ok(await page.getByRole("button", { name: "Next" }).isDisabled());
}

async function clients(page) {
  await page.getByRole("link", { name: "Clients", exact: true }).click();
  await page.getByLabel("Client", { exact: true }).fill("<i>");
  await page.getByRole("link", { name: markup }).click();
  await page.getByRole("heading", { name: markup }).waitFor();
  await sees(page, "waits");
  await sees(page, "for/markup");
  await sees(page, "Last connection ended");
  await click(page, "End session");
  await confirm(page, "End session");
  await sees(page, "there is no client of this name");
}

async function members(page) {
  await page.getByRole("link", { name: "Members" }).click();
  await page.getByLabel("Add a node").fill("1@elsewhere:7400");
  await click(page, "Add");
  await sees(page, "give the new node another id");
  await click(page, "Compare now");
  await sees(page, "same");
  const download = page.waitForEvent("download");
  await click(page, "Download a backup");
  assert.match((await download).suggestedFilename(), /^holdfast-.*\.tar\.zst$/);
}

async function access(page) {
  await page.getByRole("link", { name: "Access" }).click();
  await page.getByLabel("Name").fill("<b>bob</b>");
  await page.getByLabel("Password").fill("secret");
  await click(page, "Add user");
  const user = page.getByRole("region", { name: "Users" }).getByRole("row").filter({ hasText: "<b>bob</b>" });
  await user.getByRole("button", { name: "Remove" }).click();
  await confirm(page, "Remove");
  await sees(page, "The cluster keeps no user.");
  await page.getByLabel("Who").fill("role:x");
  await page.getByLabel("Topics").fill("a/# b");
  await click(page, "Add rule");
  await sees(page, "rules.0.who");
  await page.getByLabel("Who").fill("all");
  await click(page, "Add rule");
  const rule = page.getByRole("region", { name: "Rules" }).getByRole("row").filter({ hasText: "a/#" });
  await rule.getByRole("button", { name: "Remove" }).click();
  await confirm(page, "Remove");
  await sees(page, "There is no rule");
}

async function trace(page) {
  await page.getByRole("link", { name: "Trace" }).click();
  await page.getByLabel("Topic filter").fill("a/#/b");
  await click(page, "Start");
  await sees(page, "this is no topic filter");
  await page.getByLabel("Topic filter").fill("a/#");
  await click(page, "Start");
  await sees(page, "No message has come by yet.");
  await click(page, "Stop");
  await sees(page, "Nothing is looked for.");
}

async function drain(page) {
  await page.getByRole("link", { name: "Overview" }).click();
  const node = page.getByRole("row").filter({ hasText: "node-2" });
  await node.getByRole("button", { name: "Drain" }).click();
  await page.getByRole("dialog").getByText("You can stop it afterwards.").waitFor();
  await confirm(page, "Drain");
  await node.getByRole("button", { name: "Take clients again" }).click();
  await node.getByText("ready", { exact: true }).waitFor();
  await sees(page, "Everything is well.");
}

/** Nothing is too wide for a telephone, and the keyboard reaches every view. */
async function everywhere(chrome) {
  const { page, problems } = await open(chrome, { viewport: { width: 380, height: 800 }, colorScheme: "dark" });
  await signIn(page, admin);
  await sees(page, "(admin)");
  for (const view of VIEWS) {
    await page.goto(`${url}/#/${view}`);
    // What the node has answered is there.
    await page.locator("main table, main p.quiet").first().waitFor();
    const tooWide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(tooWide <= 0, `${view} is ${tooWide} px too wide`);
  }
  await page.getByRole("link", { name: "Overview" }).focus();
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.getByLabel("Client", { exact: true }).waitFor();
  assert.deepEqual(problems, []);
}

async function pictureEach(page) {
  await page.setViewportSize({ width: 1180, height: 660 });
  for (const [name, view] of Object.entries({ overview: "", clients: "clients", client: "clients/press-05" })) {
    await page.goto(`${url}/#/${view}`);
    // The charts need a minute.
    await page.waitForTimeout(name === "overview" ? 62_000 : 1_500);
    await page.screenshot({ path: `${pictures}/page-${name}.png` });
  }
}

async function main() {
  const chrome = await browser();
  const { page, problems } = await open(chrome, {});
  await roles(page);
  await expiredToken(page);
  await signIn(page, admin);
  await sees(page, "Everything is well.");
  if (pictures) {
    await pictureEach(page);
  }
  console.log("pictured");
  await everywhere(chrome);
  await topics(page);
  await sorting(page);
  await clients(page);
  await access(page);
  await trace(page);
  await members(page);
  await drain(page);
  console.log("looking");
  await sees(page, "This node does not answer.");
  assert.deepEqual(problems, []);
  await chrome.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
