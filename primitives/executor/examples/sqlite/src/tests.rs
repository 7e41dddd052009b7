use super::*;

fn stored_rows(path: &Path) -> Result<Vec<(i64, String)>, Error> {
    let connection = Connection::open(path)?;
    let mut select = connection.prepare("SELECT id, name FROM users ORDER BY id")?;
    Ok(select.query_map((), |row| row.try_into())?.collect::<Result<_, _>>()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_caller_gets_the_id_of_its_own_row() -> Result<(), Error> {
    let file = tempfile::NamedTempFile::new()?;
    let (users, writer) = start_writer(file.path(), 500)?;
    let mut rows = run_callers(users).await?;
    writer.await??;

    rows.sort();
    assert_eq!(u32::try_from(rows.len())?, CALLERS * ROWS_PER_CALLER);
    assert_eq!(rows, stored_rows(file.path())?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_name_fails_only_its_own_caller() -> Result<(), Error> {
    let file = tempfile::NamedTempFile::new()?;
    let (users, _writer) = start_writer(file.path(), 500)?;
    let insert = |name: &str| users.call(name.to_owned());

    let (first, duplicate, last) = tokio::join!(biased; insert("a"), insert("a"), insert("b"));
    assert_eq!(duplicate?.unwrap_err().sqlite_error_code(), Some(ErrorCode::ConstraintViolation));
    assert_eq!(stored_rows(file.path())?, [(first??, "a".to_owned()), (last??, "b".to_owned())]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_transaction_fails_its_callers_and_not_the_writer() -> Result<(), Error> {
    let file = tempfile::NamedTempFile::new()?;
    let (users, _writer) = start_writer(file.path(), 500)?;
    let other = Connection::open(file.path())?;

    other.execute("ALTER TABLE users RENAME TO hidden", ())?;
    assert!(users.call("a".into()).await?.unwrap_err().to_string().contains("no such table"));

    other.execute("ALTER TABLE hidden RENAME TO users", ())?;
    assert_eq!(users.call("a".into()).await??, 1);
    Ok(())
}
