INSERT INTO plans VALUES ('free'), ('pro');
