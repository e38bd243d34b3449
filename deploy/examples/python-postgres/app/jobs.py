from database import sql


def count_words(note):
    [(text,)] = sql("SELECT text FROM notes WHERE id = %s", note)
    sql("UPDATE notes SET words = %s WHERE id = %s", len(text.split()), note)
