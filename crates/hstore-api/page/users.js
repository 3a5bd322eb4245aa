// Users, roles and permissions. A user without the root role sees only their own.

import { query } from "./api.js";
import { confirmed, inform, prompt } from "./dialog.js";
import { h } from "./dom.js";
import { firstFew, pagedList } from "./list.js";
import { caller } from "./login.js";
import { menuButton } from "./menu.js";
import { prefixRange, showRange } from "./ranges.js";
import { toSpan } from "./spans.js";
import { bytesOf, plain, toBase64 } from "./text.js";
import { button, card, destructive, hint, requireUnchanged, view } from "./view.js";
import { write } from "./write.js";

/** @typedef {import("./ranges.js").KeyRange & { permType?: keyof typeof ACCESS }} Permission */

const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read and write" };
const BUILT_IN = new Map([["root", "all keys, and administration"], ["hstore:backup", "saving snapshots"]]);
const NAME = { name: "name", label: "Name", required: true };
const PASSWORD = [
  { name: "password", label: "Password", type: "password", required: true },
  { name: "repeated", label: "Repeat the password", type: "password", required: true },
];

/** @type {(path: string, body: object, signal?: AbortSignal) => Promise<{ users?: string[], roles?: string[], perm?: Permission[] }>} */
const auth = (path, body, signal) => query(`/v3/auth/${path}`, body, { signal });

/** @type {(path: string, json: object) => Promise<unknown>} */
const change = (path, json) => write("Saving", `/v3/auth/${path}`, { json });

/** @type {(name: string, signal?: AbortSignal) => Promise<string[]>} */
const rolesOf = async (name, signal) => (await auth("user/get", { name }, signal)).roles ?? [];

/** @type {(role: string, signal?: AbortSignal) => Promise<Permission[]>} */
const permissionsOf = async (role, signal) => (await auth("role/get", { role }, signal)).perm ?? [];

/** @param {string} name */
function newName(name) {
  if (name !== name.trim()) throw new Error("The name starts or ends with a space, which nobody would see. Remove it.");
  return name;
}

/** @param {Record<string, string>} values */
function newPassword({ password, repeated }) {
  if (password !== repeated) throw new Error("The passwords differ. Type them again.");
  return password;
}

/** @param {Permission} permission */
const showPermission = (permission) => h("span", {}, `${ACCESS[permission.permType ?? "READ"]}: `, showRange(permission));

const addUser = () => prompt({ title: "Add a user", text: "A new user has no permissions until you grant a role.", submit: "Add", fields: [NAME, ...PASSWORD] },
  (values) => change("user/add", { name: newName(values.name), password: newPassword(values) }).then(() => `Added the user ${values.name}.`));

const addRole = () => prompt({ title: "Add a role", text: "A new role has no permissions.", submit: "Add", fields: [NAME] },
  ({ name }) => change("role/add", { name: newName(name) }).then(() => `Added the role ${name}.`));

/** @param {string} name */
const changePassword = (name) => prompt({ title: `Change the password of ${name}`, text: "The user must sign in again.", submit: "Change", fields: PASSWORD },
  (values) => change("user/changepw", { name, password: newPassword(values) }).then(() => `Changed the password of ${name}.`));

/** @param {string[]} roles */
const roleField = (roles) => [{ name: "role", label: "Role", required: true, options: [["", "Choose…"], ...roles.map((role) => [role, role])] }];

/** @type {(user: string, roles: string[]) => Promise<boolean>} */
const grantRole = (user, roles) => prompt({ title: `Grant a role to ${user}`, text: "The change takes effect at once.", submit: "Grant", fields: roleField(roles) },
  ({ role }) => change("user/grant", { user, role }).then(() => `Granted ${role} to ${user}.`));

/** @type {(name: string, roles: string[]) => Promise<boolean>} */
const revokeRole = (name, roles) => prompt({ title: `Revoke a role from ${name}`, text: "The change takes effect at once.", submit: "Revoke", fields: roleField(roles) },
  async ({ role }) => {
    const question = { title: "Revoke your own root role?", text: "Only another root user can grant it again.", submit: "Revoke", danger: true };
    if (name === caller.user && role === "root" && !(await confirmed(question))) return false;
    await change("user/revoke", { name, role });
    return `Revoked ${role} from ${name}.`;
  });

/** @type {(name: string, permissions: Permission[]) => Promise<boolean>} */
function grantPermission(name, permissions) {
  const fields = [
    { name: "key", label: "Key or prefix" },
    { name: "scope", label: "Applies to", options: [["prefix", "keys with this prefix"], ["key", "this key"], ["all", "all keys"]] },
    { name: "permType", label: "Access", options: Object.entries(ACCESS) },
  ];
  return prompt({ title: `Grant a permission to ${name}`, text: "It replaces a permission for the same keys.", submit: "Grant", fields }, async ({ key, scope, permType }) => {
    if ((scope === "all") !== (key === "")) throw new Error("Either enter a key or prefix, or choose all keys.");
    if (scope === "prefix" && key.endsWith("*")) throw new Error("A prefix has no wildcards. Remove the *.");
    const range = scope === "key" ? { key: toBase64(bytesOf(key)) } : prefixRange(bytesOf(key));
    const isReplaced = (/** @type {Permission} */ other) => JSON.stringify(toSpan(other)) === JSON.stringify(toSpan(range));
    requireUnchanged("The permission for these keys", permissions.find(isReplaced), (await permissionsOf(name)).find(isReplaced));
    await change("role/grant", { name, perm: { permType, ...range } });
    return `Granted the permission to ${name}.`;
  });
}

/** @type {(role: string, permissions: Permission[]) => Promise<boolean>} */
function revokePermission(role, permissions) {
  const fields = [{ name: "index", label: "Permission", options: permissions.map((one, index) => [String(index), showPermission(one).textContent]) }];
  return prompt({ title: `Revoke a permission from ${role}`, text: "The change takes effect at once.", submit: "Revoke", fields }, async ({ index }) => {
    const { key, range_end } = permissions[Number(index)];
    await change("role/revoke", { role, key, range_end });
    return `Revoked the permission from ${role}.`;
  });
}

/**
 * Returns a menu item that lists all `items`.
 * @template T
 * @param {string} title
 * @param {string} column
 * @param {T[]} items
 * @param {(item: T) => HTMLElement} name
 */
const details = (title, column, items, name) => ({
  label: "Details",
  run: async () => inform(plain(title), await pagedList({ label: "grants", columns: [column], items, name, text: (item) => name(item).textContent ?? "" })),
});

/** @type {(signal: AbortSignal, name: string, allRoles: string[]) => Promise<unknown[]>} */
async function userRow(signal, name, allRoles) {
  const roles = await rolesOf(name, signal);
  const changes = [
    { label: "Grant a role", run: () => grantRole(name, [...new Set([...allRoles, ...BUILT_IN.keys()])]) },
    ...(roles.length ? [{ label: "Revoke a role", run: () => revokeRole(name, roles) }] : []),
    { label: "Change the password", run: () => changePassword(name) },
    destructive("Delete", `the user ${name}`, `${name === caller.user ? "This is your own user. You lose" : "The user loses"} all access at once.`, async () => {
      requireUnchanged(name, roles, await rolesOf(name));
      await change("user/delete", { name });
    }),
  ];
  return [firstFew(roles, plain), menuButton(`Actions for the user ${name}`, () => [details(name, "Role", roles, plain), ...(caller.may_administer ? changes : [])])];
}

/** @type {(signal: AbortSignal, role: string) => Promise<unknown[]>} */
async function roleRow(signal, role) {
  if (role === "root") return [BUILT_IN.get(role), ""];
  const perm = await permissionsOf(role, signal);
  const changes = [
    { label: "Grant a permission", run: () => grantPermission(role, perm) },
    ...(perm.length ? [{ label: "Revoke a permission", run: () => revokePermission(role, perm) }] : []),
    destructive("Delete", `the role ${role}`, "Its users lose its permissions at once.", async () => {
      requireUnchanged(role, perm, await permissionsOf(role));
      await change("role/delete", { role });
    }),
  ];
  return [
    [BUILT_IN.get(role), (perm.length > 0 || !BUILT_IN.has(role)) && firstFew(perm, showPermission)],
    menuButton(`Actions for the role ${role}`, () => [details(role, "Permission", perm, showPermission), ...(caller.may_administer ? changes : [])]),
  ];
}

export const users = view("users", "Users and roles", async (signal) => {
  const isAdmin = caller.may_administer;
  const { users: names = [] } = isAdmin ? await auth("user/list", {}, signal) : { users: [caller.user ?? ""] };
  const { roles = [] } = await (isAdmin ? auth("role/list", {}, signal) : auth("user/get", { name: caller.user }, signal));
  const named = { text: String, name: plain };
  return [
    !caller.auth_enabled && h("p", { class: "warn" }, "Authentication is disabled, so roles are not enforced. Enable it with ", h("code", {}, "hstore-cli auth enable"), "."),
    !isAdmin && hint("These are your own roles. Seeing or changing others requires the root role."),
    h("div", { class: "halves" },
      card("Users", isAdmin && button("Add a user", addUser),
        await pagedList({ ...named, label: "users", columns: ["User", "Roles", "Actions"], items: names, row: (name) => userRow(signal, name, roles) })),
      card("Roles", isAdmin && button("Add a role", addRole),
        await pagedList({ ...named, label: "roles", columns: ["Role", "Permissions", "Actions"], items: roles, row: (role) => roleRow(signal, role) }))),
  ];
});
