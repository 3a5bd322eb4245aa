//! The names of environment variables, for `exec` and `export --format env`.

/// Variables that sh or bash evaluates as arithmetic, a prompt or a command, even if they are quoted.
const EVALUATED: &str = "BASH_ALIASES BASH_CMDS BASH_ENV BASHPID HISTCMD LINENO MAILCHECK MAILPATH \
                         OPTIND PROMPT_COMMAND PS0 PS1 PS2 PS3 PS4 RANDOM SECONDS SRANDOM";

/// Variables through which the loader, a shell or an interpreter finds code to run.
const CONTROLLING: &str = "BASHOPTS CDPATH CLASSPATH DOTNET_STARTUP_HOOKS ENV FPATH GCONV_PATH GEM_HOME \
     GEM_PATH GLIBC_TUNABLES GLOBIGNORE HOME IFS JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS LOCPATH NLSPATH \
     NODE_OPTIONS NODE_PATH OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES PATH PERL5LIB PERL5OPT PERLLIB \
     PHP_INI_SCAN_DIR PHPRC PYTHONHOME PYTHONPATH PYTHONSTARTUP PYTHONUSERBASE PYTHONWARNINGS RUBYLIB \
     RUBYOPT SHELL SHELLOPTS ZDOTDIR _JAVA_OPTIONS";
const CONTROLLING_PREFIXES: [&str; 4] = ["BASH_", "DYLD_", "HSTORE_", "LD_"];

/// Returns the variable for a key: the key itself if that is a valid name, and otherwise its
/// uppercase form with `_` for all punctuation.
pub(super) fn name(key: &[u8]) -> Result<String, &'static str> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let key = key.strip_prefix(b"/").unwrap_or(key);
    if key.is_empty() || !key.iter().all(|byte| matches!(byte, b' '..=b'~')) {
        return Err("a variable needs a name in printable ASCII; rename the key");
    }
    let has_digit_first = key[0].is_ascii_digit();
    let is_valid = !has_digit_first && key.iter().all(is_word);
    let letters = key.iter().map(|byte| match byte {
        _ if is_valid => *byte,
        _ if is_word(byte) => byte.to_ascii_uppercase(),
        _ => b'_',
    });
    let start = has_digit_first.then_some(b'_');
    Ok(start.into_iter().chain(letters).map(char::from).collect())
}

pub(super) fn is_evaluated(name: &str) -> bool {
    EVALUATED.split(' ').any(|it| it == name)
}

/// Returns whether the writer of this variable could choose the code that a program runs.
pub(super) fn is_controlling(name: &str) -> bool {
    is_evaluated(name)
        || CONTROLLING.split(' ').any(|it| it == name)
        || CONTROLLING_PREFIXES.iter().any(|it| name.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_stay_and_others_become_uppercase() {
        for (key, expected) in [
            ("db/host", "DB_HOST"),
            ("/db/host", "DB_HOST"),
            ("http_proxy", "http_proxy"),
            ("api-key.v2", "API_KEY_V2"),
            ("2fa", "_2FA"),
            ("a=$(b)", "A___B_"),
        ] {
            assert_eq!(name(key.as_bytes()).unwrap(), expected);
        }
        for key in ["", "/", "größe", "a\nb"] {
            assert!(name(key.as_bytes()).is_err(), "{key}");
        }
    }
}
